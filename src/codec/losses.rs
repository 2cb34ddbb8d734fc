//! Finds the parts of a value that a format would change without an error. It walks the value as a serializer without output.

use std::fmt::Display;

use serde::{
    Serialize, Serializer,
    de::value::Error,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple, SerializeTupleStruct,
        SerializeTupleVariant,
    },
};

/// The parts of a value that are at risk, counted by kind.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Losses {
    pub(super) nans: usize,
    pub(super) infinities: usize,
    /// `Some` around something that JSON writes as `null`, like `None`.
    pub(super) nested_nulls: usize,
    /// Fields that `skip_serializing_if` leaves out.
    pub(super) omitted_fields: usize,
}

impl Losses {
    /// `is_human_readable` is that of the format, because types such as `IpAddr` choose their shape by it.
    pub(super) fn of(value: &impl Serialize, is_human_readable: bool) -> Result<Self, Error> {
        let mut walker = Walker { losses: Self::default(), is_human_readable };
        value.serialize(&mut walker)?;
        Ok(walker.losses)
    }
}

struct Walker {
    losses: Losses,
    is_human_readable: bool,
}

/// What JSON writes for a part of the value.
#[derive(PartialEq, Eq)]
enum Written {
    Null,
    Other,
}

/// Defines methods of `Serializer` that ignore their arguments.
macro_rules! leaves {
    ($written:ident: $($method:ident($($argument:ty),*)),* $(,)?) => {$(
        fn $method(self, $(_: $argument),*) -> Result<Written, Error> {
            Ok(Written::$written)
        }
    )*};
}

/// Defines methods of `Serializer` that begin a container.
macro_rules! begin {
    ($($method:ident($($argument:ty),*)),* $(,)?) => {$(
        fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for &mut Walker {
    type Ok = Written;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    leaves! { Null: serialize_none(), serialize_unit(), serialize_unit_struct(&'static str) }

    leaves! {
        Other: serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_unit_variant(&'static str, u32, &'static str),
    }

    begin! {
        serialize_seq(Option<usize>),
        serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_map(Option<usize>),
        serialize_struct(&'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize),
    }

    fn serialize_f32(self, value: f32) -> Result<Written, Error> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<Written, Error> {
        self.losses.nans += usize::from(value.is_nan());
        self.losses.infinities += usize::from(value.is_infinite());
        Ok(if value.is_finite() { Written::Other } else { Written::Null })
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Written, Error> {
        let written = value.serialize(&mut *self)?;
        self.losses.nested_nulls += usize::from(written == Written::Null);
        Ok(written)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<Written, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Result<Written, Error> {
        value.serialize(self).map(|_| Written::Other)
    }

    // The provided method would allocate a string.
    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Result<Written, Error> {
        Ok(Written::Other)
    }

    fn is_human_readable(&self) -> bool {
        self.is_human_readable
    }
}

/// Implements the trait of a container. The listed methods walk their value.
macro_rules! container {
    ($container:ident: $($method:ident($($name:ty)?)),* $(; $skip_field:ident)?) => {
        impl $container for &mut Walker {
            type Ok = Written;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self).map(drop)
            })*

            $(fn $skip_field(&mut self, _: &'static str) -> Result<(), Error> {
                self.losses.omitted_fields += 1;
                Ok(())
            })?

            fn end(self) -> Result<Written, Error> {
                Ok(Written::Other)
            }
        }
    };
}

container!(SerializeSeq: serialize_element());
container!(SerializeTuple: serialize_element());
container!(SerializeTupleStruct: serialize_field());
container!(SerializeTupleVariant: serialize_field());
container!(SerializeMap: serialize_key(), serialize_value());
container!(SerializeStruct: serialize_field(&'static str); skip_field);
container!(SerializeStructVariant: serialize_field(&'static str); skip_field);
