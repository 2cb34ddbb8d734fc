//! Reads a field the same way from every loader.
//!
//! Loaders disagree about types: for `20`, envy passes a string and figment a number, and YAML 1.1 turns `off` into `false`. So every
//! scalar becomes text first, and each [`Value`] has one parser.

use std::{any::type_name, fmt, iter::empty, marker::PhantomData, sync::Once};

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected,
        VariantAccess, Visitor,
        value::{MapAccessDeserializer, MapDeserializer, SeqAccessDeserializer},
    },
};

use crate::monitor::warn_of_setting;

/// The type of a field.
pub(super) trait Value: Sized {
    /// Completes "expected ..." in an error.
    const EXPECTED: &str;
    /// Whether a table with one key, or a YAML tag, names a variant.
    const IS_ENUM: bool = false;

    /// Parses a scalar, which is trimmed and not empty.
    fn parse(text: &str) -> Result<Self, String> {
        Err(unexpected::<Self>(text))
    }

    /// Returns a warning if `text` is valid, but probably not what its author meant.
    fn doubt(_text: &str) -> Option<String> {
        None
    }

    fn from_list<'de, A: SeqAccess<'de>>(_list: A) -> Result<Self, A::Error> {
        Err(Error::invalid_type(Unexpected::Seq, &Self::EXPECTED))
    }

    fn from_table<'de, A: MapAccess<'de>>(mut table: A) -> Result<Self, A::Error> {
        let refuse = || Error::invalid_type(Unexpected::Map, &Self::EXPECTED);
        let key: String = table.next_key()?.ok_or_else(refuse)?;

        // With its feature `arbitrary_precision`, which any crate in the build can enable, serde_json passes a number as a map.
        if key == "$serde_json::private::Number" {
            return Self::parse(&table.next_value::<String>()?).map_err(Error::custom);
        }
        if !Self::IS_ENUM {
            return Err(refuse());
        }

        let value = table.next_value_seed(Variant(&key, PhantomData))?;
        if table.next_key::<IgnoredAny>()?.is_some() { Err(refuse()) } else { Ok(value) }
    }

    /// Reads a variant that is written as `{ name = content }`, or as the YAML tag `!name content`.
    fn from_variant<'de, D: Deserializer<'de>>(name: &str, content: D) -> Result<Self, D::Error> {
        IgnoredAny::deserialize(content)?;
        Self::parse(name).map_err(Error::custom)
    }

    /// Reads a variant that is written as in Rust.
    fn from_ron<'de, A: VariantAccess<'de>>(name: &str, content: A) -> Result<Self, A::Error> {
        content.unit_variant()?;
        Self::parse(name).map_err(Error::custom)
    }
}

pub(super) fn unexpected<T: Value>(text: &str) -> String {
    format!("{text:?} is not {}", T::EXPECTED)
}

/// An optional field. `null` and an empty variable leave it unset.
#[derive(Clone, Debug)]
pub(super) struct Setting<T> {
    value: Option<T>,
    /// Most programs read their settings before they install a log, so the warning waits until the value is applied.
    doubt: Option<String>,
}

impl<T> Setting<T> {
    /// Returns the value in order to apply it, and logs its warning with the name of its field.
    pub(super) fn get(&self, field: &str) -> Option<&T> {
        if let Some(doubt) = &self.doubt {
            warn_of_setting(&format!("in `{field}`, {doubt}"));
        }
        self.value.as_ref()
    }

    fn new(value: T) -> Self {
        Self { value: Some(value), doubt: None }
    }
}

/// A switch for a method that cannot be undone.
pub(super) struct OneWaySwitch {
    field: &'static str,
    value: Option<bool>,
    warning: Once,
}

impl OneWaySwitch {
    pub(super) fn new(field: &'static str, setting: &Setting<bool>) -> Self {
        Self { field, value: setting.get(field).copied(), warning: Once::new() }
    }

    pub(super) fn is_set(&self) -> bool {
        self.value.is_some()
    }

    /// Calls the method if the file turns the switch on, and warns once if the file turns off what `was_on`.
    pub(super) fn apply<T>(&self, was_on: bool, target: T, turn_on: impl FnOnce(T) -> T) -> T {
        if was_on && self.value == Some(false) {
            self.warning.call_once(|| {
                warn_of_setting(&format!(
                    "`{} = false` has no effect, because the code or an earlier file turns it on: remove it there",
                    self.field
                ));
            });
        }
        if self.value == Some(true) { turn_on(target) } else { target }
    }
}

impl<T> Default for Setting<T> {
    fn default() -> Self {
        Self { value: None, doubt: None }
    }
}

impl<'de, T: Value> Deserialize<'de> for Setting<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !T::IS_ENUM && is_ron::<D>() {
            return deserializer.deserialize_any(Reader(PhantomData));
        }
        Ok(Option::<NotNull<T>>::deserialize(deserializer)?.map(|field| field.0).unwrap_or_default())
    }
}

/// RON needs other questions than all other loaders, and serde allows only one for each value. Asked for an option, RON insists on
/// `Some(..)`. And it reveals the name of a variant only if it is asked for an enum, which makes others refuse `false`, or panic.
fn is_ron<D>() -> bool {
    type_name::<D>().contains("ron::de::")
}

/// Reads the fields of a struct variant.
pub(super) fn fields<'de, T: Value, A: VariantAccess<'de>>(content: A) -> Result<Setting<T>, A::Error> {
    content.struct_variant(&[], Reader(PhantomData))
}

struct NotNull<T>(Setting<T>);

impl<'de, T: Value> Deserialize<'de> for NotNull<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if T::IS_ENUM && is_ron::<D>() {
            return deserializer.deserialize_enum("", &[], Named(PhantomData)).map(Setting::new).map(Self);
        }
        deserializer.deserialize_any(Reader(PhantomData)).map(Self)
    }
}

/// Reads a field that must have a value, for `deserialize_with`.
pub(super) fn required<'de, D: Deserializer<'de>, T: Value>(deserializer: D) -> Result<Setting<T>, D::Error> {
    let NotNull(setting) = NotNull::deserialize(deserializer)?;
    if setting.value.is_some() { Ok(setting) } else { Err(Error::custom(unexpected::<T>(""))) }
}

/// Calls a setter if the file has a value for it.
pub(super) trait With: Sized {
    fn with<V>(self, field: &str, setting: &Setting<V>, set: impl FnOnce(Self, &V) -> Self) -> Self {
        self.with_some(setting.get(field), set)
    }

    fn with_some<V>(self, value: Option<V>, set: impl FnOnce(Self, V) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }
}

impl<T> With for T {}

/// Reads a list that an empty variable clears, for `deserialize_with`.
pub(super) fn clearable<'de, D: Deserializer<'de>, T: Value + Default>(
    deserializer: D,
) -> Result<Setting<T>, D::Error> {
    let list = Option::<NotNull<T>>::deserialize(deserializer)?;
    Ok(Setting { value: list.map(|list| list.0.value.unwrap_or_default()), doubt: None })
}

/// A struct that derives `Deserialize`, and is a field of another one.
pub(super) trait Section: DeserializeOwned {
    /// Completes "expected ..." in an error.
    const EXPECTED: &str = "a section with fields";

    /// Parses a scalar that stands for the whole section.
    fn shorthand(_text: &str) -> Option<Self> {
        None
    }

    /// Like [`Value::doubt`], for that scalar.
    fn doubt_of_shorthand(_text: &str) -> Option<String> {
        None
    }
}

impl<T: Section> Value for T {
    const EXPECTED: &str = <T as Section>::EXPECTED;

    fn parse(text: &str) -> Result<Self, String> {
        T::shorthand(text).ok_or_else(|| unexpected::<T>(text))
    }

    fn doubt(text: &str) -> Option<String> {
        T::doubt_of_shorthand(text)
    }

    fn from_list<'de, A: SeqAccess<'de>>(list: A) -> Result<Self, A::Error> {
        T::deserialize(SeqAccessDeserializer::new(list))
    }

    fn from_table<'de, A: MapAccess<'de>>(table: A) -> Result<Self, A::Error> {
        T::deserialize(MapAccessDeserializer::new(table))
    }
}

struct Variant<'a, T>(&'a str, PhantomData<T>);

impl<'de, T: Value> DeserializeSeed<'de> for Variant<'_, T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, content: D) -> Result<T, D::Error> {
        T::from_variant(self.0, content)
    }
}

/// Reads an enum of RON.
struct Named<T>(PhantomData<T>);

impl<'de, T: Value> Visitor<'de> for Named<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<T, A::Error> {
        #[derive(Deserialize)]
        #[serde(field_identifier)]
        enum Identifier {
            Any(String),
        }

        let (Identifier::Any(name), content) = variant.variant()?;
        T::from_ron(&name, content)
    }
}

struct Reader<T>(PhantomData<T>);

impl<'de, T: Value> Visitor<'de> for Reader<T> {
    type Value = Setting<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Setting<T>, E> {
        match text.trim() {
            "" => Ok(Setting::default()),
            text => Ok(Setting { value: Some(T::parse(text).map_err(E::custom)?), doubt: T::doubt(text) }),
        }
    }

    fn visit_none<E: Error>(self) -> Result<Setting<T>, E> {
        Ok(Setting::default())
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<Setting<T>, D::Error> {
        content.deserialize_any(self)
    }

    /// In RON, `()` is a section without fields.
    fn visit_unit<E: Error>(self) -> Result<Setting<T>, E> {
        self.visit_map(MapDeserializer::new(empty::<((), ())>())).map_err(|_: E| Error::custom(unexpected::<T>("")))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Setting<T>, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Setting<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Setting<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u128<E: Error>(self, number: u128) -> Result<Setting<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i128<E: Error>(self, number: i128) -> Result<Setting<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Setting<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Setting<T>, A::Error> {
        T::from_list(list).map(Setting::new)
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<Setting<T>, A::Error> {
        T::from_table(table).map(Setting::new)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Setting<T>, A::Error> {
        let (tag, content) = tagged.variant::<String>()?;
        if !T::IS_ENUM {
            return content.newtype_variant();
        }
        content.newtype_variant_seed(Variant(&tag, PhantomData)).map(Setting::new)
    }
}
