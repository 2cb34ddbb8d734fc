//! Structs whose errors name the field.
//!
//! A derived `Deserialize` does not tell a value which field it belongs to. Adding the name to the error afterwards would replace the
//! loader's error, and so lose its position in the file.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserializer,
    de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor, value::MapDeserializer},
};

use super::read::{FieldSeed, FieldType, Value, invalid};

/// A struct that [`section!`] has declared.
pub(super) trait Section: Sized {
    const FIELDS: &[&str];

    /// `prefix` is the path of the section with a trailing dot, and empty at the top.
    fn from_fields<'de, A: MapAccess<'de>>(prefix: &str, table: A) -> Result<Self, A::Error>;
}

/// Declares a [`Section`], each of whose fields has a [`FieldType`]. A public one also implements `Deserialize`.
macro_rules! section {
    ($(#[$attribute:meta])* pub struct $name:ident $fields:tt) => {
        $crate::settings::fields::section!(@declare $(#[$attribute])* pub struct $name $fields);

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::settings::fields::read_top(stringify!($name), deserializer)
            }
        }
    };
    (@declare $(#[$attribute:meta])* $visibility:vis struct $name:ident { $($field:ident: $kind:ty,)+ }) => {
        $(#[$attribute])*
        $visibility struct $name {
            $($field: $kind,)+
        }

        impl $crate::settings::fields::Section for $name {
            const FIELDS: &[&str] = &[$(stringify!($field)),+];

            fn from_fields<'de, A: serde::de::MapAccess<'de>>(prefix: &str, mut table: A) -> Result<Self, A::Error> {
                use $crate::settings::fields::{FieldName, or_missing, read_once};

                $(let mut $field = None;)+
                while let Some(name) = table.next_key_seed(FieldName(Self::FIELDS))? {
                    $(if name == stringify!($field) {
                        read_once(prefix, name, &mut table, &mut $field)?;
                    })+
                }
                Ok(Self { $($field: or_missing::<_, A::Error>(prefix, stringify!($field), $field)?,)+ })
            }
        }
    };
    ($($private:tt)+) => {
        $crate::settings::fields::section!(@declare $($private)+);
    };
}
pub(super) use section;

impl<T: Section> Value for T {
    const EXPECTED: &str = "a section with fields";

    /// Some tools write an empty table as `[]`.
    fn from_list<'de, A: SeqAccess<'de>>(path: &str, mut list: A) -> Result<Self, A::Error> {
        if list.next_element::<IgnoredAny>()?.is_some() {
            let fields = T::FIELDS.join("`, `");
            return Err(invalid(path, format_args!("a list is not a section: name the fields, which are `{fields}`")));
        }
        Self::from_table(path, MapDeserializer::new(std::iter::empty::<((), ())>()))
    }

    fn from_table<'de, A: MapAccess<'de>>(path: &str, table: A) -> Result<Self, A::Error> {
        T::from_fields(&format!("{path}."), table)
    }
}

/// Asks for a struct, so that `#[serde(flatten)]` passes only the fields that belong to it.
pub(super) fn read_top<'de, T: Section, D: Deserializer<'de>>(
    name: &'static str,
    deserializer: D,
) -> Result<T, D::Error> {
    deserializer.deserialize_struct(name, T::FIELDS, TopSection(name, PhantomData))
}

pub(super) fn read_once<'de, T: FieldType, A: MapAccess<'de>>(
    prefix: &str,
    name: &'static str,
    table: &mut A,
    value: &mut Option<T>,
) -> Result<(), A::Error> {
    if value.is_some() {
        return Err(Error::duplicate_field(name));
    }
    *value = Some(table.next_value_seed(FieldSeed(&format!("{prefix}{name}"), PhantomData))?);
    Ok(())
}

pub(super) fn or_missing<T: FieldType, E: Error>(prefix: &str, name: &str, value: Option<T>) -> Result<T, E> {
    value.or(T::MISSING).ok_or_else(|| E::custom(format_args!("missing field `{prefix}{name}`")))
}

struct TopSection<T>(&'static str, PhantomData<T>);

impl<'de, T: Section> Visitor<'de> for TopSection<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a section with the fields of `{}`", self.0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<T, A::Error> {
        T::from_list(self.0, list)
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<T, A::Error> {
        T::from_fields("", table)
    }
}

/// Reads a key, which must be one of these.
pub(super) struct FieldName(pub(super) &'static [&'static str]);

impl<'de> DeserializeSeed<'de> for FieldName {
    type Value = &'static str;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<&'static str, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for FieldName {
    type Value = &'static str;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<&'static str, E> {
        // The escapes reveal a byte order mark or a non-breaking space in a name that looks right.
        let unknown = || E::unknown_field(&name.escape_debug().to_string(), self.0);
        self.0.iter().copied().find(|field| *field == name).ok_or_else(unknown)
    }
}

/// Calls a setter if the file has a value for it.
pub(super) trait With: Sized {
    fn with<V>(self, field: &Option<V>, set: impl FnOnce(Self, &V) -> Self) -> Self {
        match field {
            Some(value) => set(self, value),
            None => self,
        }
    }
}

impl<T> With for T {}
