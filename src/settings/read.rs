//! Reads a value the same way from every loader.
//!
//! Loaders disagree about types: for `20`, envy passes a string and figment a number, and YAML 1.1 turns `off` into `false`. So every
//! scalar becomes text first, and each [`Value`] has one parser.
//!
//! Not every loader says where an error occurred, so each function receives the `path` of its field, such as `limits.max_body`.

use std::{any::type_name, fmt, iter::empty, marker::PhantomData};

use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, VariantAccess, Visitor,
        value::MapDeserializer,
    },
};

/// What a loader is asked for.
#[derive(PartialEq, Eq)]
pub(super) enum ValueKind {
    /// Whatever the file contains. A scalar is trimmed, and an empty one is no value.
    Any,
    /// Like `Any`, but a table with one key, or a YAML tag, names a variant.
    Enum,
    /// A string exactly as it was written. Asked for anything, YAML would turn the name `1.10` into the number 1.1.
    Verbatim,
}

/// The value of a field, or an item of a list.
pub(super) trait Value: Sized {
    /// Completes "expected ..." in an error.
    const EXPECTED: &str;
    const KIND: ValueKind = ValueKind::Any;
    /// A verbatim value accepts the integer into which a loader has turned its text, although that has lost its leading zeros.
    const MAY_BE_DIGITS: bool = false;

    /// Parses a scalar. The error names the cause and the remedy.
    fn parse(text: &str) -> Result<Self, String> {
        Err(unexpected::<Self>(text))
    }

    /// Returns the meaning of an empty variable, if it has one.
    fn blank() -> Option<Self> {
        None
    }

    fn from_list<'de, A: SeqAccess<'de>>(path: &str, _list: A) -> Result<Self, A::Error> {
        Err(invalid(path, format_args!("a list is not {}", Self::EXPECTED)))
    }

    fn from_table<'de, A: MapAccess<'de>>(path: &str, mut table: A) -> Result<Self, A::Error> {
        let refuse = || invalid(path, format_args!("this section is not {}", Self::EXPECTED));
        let key: String = table.next_key()?.ok_or_else(refuse)?;

        // With its feature `arbitrary_precision`, which any crate in the build can enable, serde_json passes a number as a map.
        if key == "$serde_json::private::Number" {
            return parse(path, &table.next_value::<String>()?);
        }
        if Self::KIND != ValueKind::Enum {
            return Err(refuse());
        }

        let value = table.next_value_seed(Variant { path, name: &key, value: PhantomData })?;
        if table.next_key::<IgnoredAny>()?.is_some() { Err(refuse()) } else { Ok(value) }
    }

    /// Reads a variant that is written as `{ name = content }`, or as the YAML tag `!name content`.
    fn from_variant<'de, D: Deserializer<'de>>(path: &str, name: &str, content: D) -> Result<Self, D::Error> {
        let value = parse(path, name)?;
        Option::<NoContent>::read(&format!("{path}.{name}"), content)?;
        Ok(value)
    }

    /// Reads a variant that is written as in Rust.
    fn from_ron<'de, A: VariantAccess<'de>>(path: &str, name: &str, content: A) -> Result<Self, A::Error> {
        content.unit_variant()?;
        parse(path, name)
    }
}

pub(super) fn unexpected<T: Value>(text: &str) -> String {
    format!("{text:?} is not {}", T::EXPECTED)
}

pub(super) fn invalid<E: Error>(path: &str, cause: impl fmt::Display) -> E {
    E::custom(format_args!("invalid `{path}`: {cause}"))
}

pub(super) fn parse<T: Value, E: Error>(path: &str, text: &str) -> Result<T, E> {
    T::parse(text).map_err(|cause| invalid(path, cause))
}

/// Parses the words for a boolean in YAML 1.1 and in the crate `config`.
pub(super) fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "y" => Some(true),
        "false" | "off" | "no" | "n" => Some(false),
        _ => None,
    }
}

/// The content of a variant that has none. Ignoring it would make `mode = { off = false }` turn the layer off.
pub(super) struct NoContent;

impl Value for NoContent {
    const EXPECTED: &str = "allowed here: write only the name, as a string";

    fn parse(text: &str) -> Result<Self, String> {
        if text == "1" || switch(text) == Some(true) { Ok(Self) } else { Err(unexpected::<Self>(text)) }
    }

    fn from_table<'de, A: MapAccess<'de>>(path: &str, mut table: A) -> Result<Self, A::Error> {
        match table.next_key::<IgnoredAny>()? {
            None => Ok(Self),
            Some(_) => Err(invalid(path, format_args!("this section is not {}", Self::EXPECTED))),
        }
    }
}

/// The type of a field: a [`Value`] is required, and `null` or an empty variable leave an `Option` unset.
pub(super) trait FieldType: Sized {
    /// What a file without the field gives, or `None` if that is an error.
    const MISSING: Option<Self>;

    fn read<'de, D: Deserializer<'de>>(path: &str, deserializer: D) -> Result<Self, D::Error>;
}

impl<T: Value> FieldType for T {
    const MISSING: Option<Self> = None;

    fn read<'de, D: Deserializer<'de>>(path: &str, deserializer: D) -> Result<Self, D::Error> {
        not_null(path, deserializer)?.ok_or_else(|| invalid(path, unexpected::<T>("")))
    }
}

impl<T: Value> FieldType for Option<T> {
    const MISSING: Option<Self> = Some(None);

    fn read<'de, D: Deserializer<'de>>(path: &str, deserializer: D) -> Result<Self, D::Error> {
        if T::KIND == ValueKind::Any && is_ron::<D>() {
            return not_null(path, deserializer);
        }
        deserializer.deserialize_option(Nullable(path, PhantomData))
    }
}

/// Reads the field with this path.
pub(super) struct FieldSeed<'a, T>(pub(super) &'a str, pub(super) PhantomData<T>);

impl<'de, T: FieldType> DeserializeSeed<'de> for FieldSeed<'_, T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        T::read(self.0, deserializer)
    }
}

/// RON needs other questions than all other loaders, and serde allows only one for each value. Asked for an option, RON insists on
/// `Some(..)`. And it reveals the name of a variant only if it is asked for an enum, which makes others refuse `false`, or panic.
fn is_ron<D>() -> bool {
    type_name::<D>().contains("ron::de::")
}

/// Reads the fields of a struct variant.
pub(super) fn variant_fields<'de, T: Value, A: VariantAccess<'de>>(
    path: &str,
    content: A,
) -> Result<Option<T>, A::Error> {
    content.struct_variant(&[], Reader(path, PhantomData))
}

/// Never asks for a number or a boolean, because the crate `config` would round a fraction, and turn 20 into `true`.
fn not_null<'de, T: Value, D: Deserializer<'de>>(path: &str, deserializer: D) -> Result<Option<T>, D::Error> {
    match T::KIND {
        ValueKind::Verbatim => deserializer.deserialize_string(VerbatimReader(path, PhantomData)).map(Some),
        ValueKind::Enum if is_ron::<D>() => deserializer.deserialize_enum("", &[], Named(path, PhantomData)).map(Some),
        ValueKind::Enum | ValueKind::Any => deserializer.deserialize_any(Reader(path, PhantomData)),
    }
}

struct Nullable<'a, T>(&'a str, PhantomData<T>);

impl<'de, T: Value> Visitor<'de> for Nullable<'_, T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in `{}`", T::EXPECTED, self.0)
    }

    fn visit_none<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    /// This is `null` below `#[serde(flatten)]`.
    fn visit_unit<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<Option<T>, D::Error> {
        not_null(self.0, content)
    }
}

struct Variant<'a, T> {
    path: &'a str,
    name: &'a str,
    value: PhantomData<T>,
}

impl<'de, T: Value> DeserializeSeed<'de> for Variant<'_, T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, content: D) -> Result<T, D::Error> {
        T::from_variant(self.path, self.name, content)
    }
}

/// Reads an enum of RON.
struct Named<'a, T>(&'a str, PhantomData<T>);

impl<'de, T: Value> Visitor<'de> for Named<'_, T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in `{}`", T::EXPECTED, self.0)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<T, A::Error> {
        #[derive(Deserialize)]
        #[serde(field_identifier)]
        enum Identifier {
            Any(String),
        }

        let (Identifier::Any(name), content) = variant.variant()?;
        T::from_ron(self.0, &name, content)
    }
}

struct VerbatimReader<'a, T>(&'a str, PhantomData<T>);

impl<T: Value> Visitor<'_> for VerbatimReader<'_, T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a string in `{}`", self.0)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        parse(self.0, text)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        match T::MAY_BE_DIGITS {
            true => parse(self.0, &number.to_string()),
            false => Err(E::invalid_type(Unexpected::Unsigned(number), &self)),
        }
    }
}

struct Reader<'a, T>(&'a str, PhantomData<T>);

impl<'de, T: Value> Visitor<'de> for Reader<'_, T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in `{}`", T::EXPECTED, self.0)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Option<T>, E> {
        match text.trim() {
            "" => Ok(T::blank()),
            text => parse(self.0, text).map(Some),
        }
    }

    fn visit_none<E: Error>(self) -> Result<Option<T>, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<Option<T>, D::Error> {
        content.deserialize_any(self)
    }

    /// In RON, `()` is a section without fields.
    fn visit_unit<E: Error>(self) -> Result<Option<T>, E> {
        let section = T::from_table(self.0, MapDeserializer::new(empty::<((), ())>()));
        section.map(Some).map_err(|_: E| invalid(self.0, unexpected::<T>("")))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Option<T>, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Option<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Option<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u128<E: Error>(self, number: u128) -> Result<Option<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i128<E: Error>(self, number: i128) -> Result<Option<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Option<T>, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Option<T>, A::Error> {
        T::from_list(self.0, list).map(Some)
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<Option<T>, A::Error> {
        T::from_table(self.0, table).map(Some)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<Option<T>, A::Error> {
        let (tag, content) = tagged.variant::<String>()?;
        if T::KIND != ValueKind::Enum {
            return content.newtype_variant_seed(FieldSeed(self.0, PhantomData));
        }
        content.newtype_variant_seed(Variant { path: self.0, name: &tag, value: PhantomData }).map(Some)
    }
}
