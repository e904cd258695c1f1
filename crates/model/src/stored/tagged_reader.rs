//! Reads the MessagePack that `rmp_serde` writes for the tagged format.
//!
//! The deserializer of `rmp_serde` offers every kind of value to every visitor, so the compiler generates that whole
//! dispatch for each of the stored types. This one reads only the kind of value that a type asks for. It therefore does
//! not support untagged enums or flattened fields, and fails on a field that the type does not know.

use std::fmt;

use rmp::{Marker, decode};
use serde::de::{self, DeserializeSeed, Visitor};

/// Limits the recursion on damaged input. No stored type is nested half as deep.
const MAX_DEPTH: u32 = 64;

pub(super) struct TaggedReader<'de> {
    rest: &'de [u8],
    depth: u32,
}

/// The bytes are not a value of the expected type.
#[derive(Debug, thiserror::Error)]
#[error("the value does not decode")]
pub(super) struct TaggedError;

type Result<T> = std::result::Result<T, TaggedError>;

impl de::Error for TaggedError {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

impl<'de> TaggedReader<'de> {
    pub(super) const fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, depth: 0 }
    }

    fn next_marker(&self) -> Option<Marker> {
        self.rest.first().copied().map(Marker::from_u8)
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8]> {
        self.rest.split_off(..length as usize).ok_or(TaggedError)
    }

    fn read_nil(&mut self) -> Result<()> {
        decode::read_nil(&mut self.rest).or(Err(TaggedError))
    }

    fn read_bool(&mut self) -> Result<bool> {
        decode::read_bool(&mut self.rest).or(Err(TaggedError))
    }

    fn read_unsigned(&mut self) -> Result<u64> {
        decode::read_int(&mut self.rest).or(Err(TaggedError))
    }

    fn read_signed(&mut self) -> Result<i64> {
        decode::read_int(&mut self.rest).or(Err(TaggedError))
    }

    fn read_text(&mut self) -> Result<&'de str> {
        let length = decode::read_str_len(&mut self.rest).or(Err(TaggedError))?;
        std::str::from_utf8(self.take(length)?).or(Err(TaggedError))
    }

    fn read_bytes(&mut self) -> Result<&'de [u8]> {
        let length = decode::read_bin_len(&mut self.rest).or(Err(TaggedError))?;
        self.take(length)
    }

    fn open_array(&mut self) -> Result<Elements<'_, 'de>> {
        let length = decode::read_array_len(&mut self.rest).or(Err(TaggedError))?;
        self.open(length)
    }

    fn open_map(&mut self) -> Result<Elements<'_, 'de>> {
        let length = decode::read_map_len(&mut self.rest).or(Err(TaggedError))?;
        self.open(length)
    }

    /// A variant without content is its name. Any other is a map from its name to its content.
    fn open_variant(&mut self) -> Result<Elements<'_, 'de>> {
        if self.next_marker() == Some(Marker::FixMap(1)) { self.open_map() } else { self.open(0) }
    }

    fn open(&mut self, remaining: u32) -> Result<Elements<'_, 'de>> {
        if self.depth == MAX_DEPTH || remaining as usize > self.rest.len() {
            return Err(TaggedError);
        }
        self.depth += 1;
        Ok(Elements { reader: self, remaining })
    }
}

/// Defines methods that read one value and pass it to the visitor.
macro_rules! deserialize {
    ($($($method:ident($($unused:ty),*))|+ => $visit:ident($read:ident);)*) => {$($(
        fn $method<V: Visitor<'de>>(self, $(_: $unused,)* visitor: V) -> Result<V::Value> {
            match self.$read() {
                Ok(value) => visitor.$visit(value),
                Err(error) => Err(error),
            }
        }
    )+)*};
}

impl<'de> de::Deserializer<'de> for &mut TaggedReader<'de> {
    type Error = TaggedError;

    deserialize! {
        deserialize_bool() => visit_bool(read_bool);
        deserialize_u8() | deserialize_u16() | deserialize_u32() | deserialize_u64() => visit_u64(read_unsigned);
        deserialize_i8() | deserialize_i16() | deserialize_i32() | deserialize_i64() => visit_i64(read_signed);
        deserialize_char() | deserialize_str() | deserialize_string() | deserialize_identifier() => visit_str(read_text);
        deserialize_bytes() | deserialize_byte_buf() => visit_borrowed_bytes(read_bytes);
        deserialize_seq() | deserialize_tuple(usize) | deserialize_tuple_struct(&'static str, usize) => visit_seq(open_array);
        deserialize_map() | deserialize_struct(&'static str, &'static [&'static str]) => visit_map(open_map);
        deserialize_enum(&'static str, &'static [&'static str]) => visit_enum(open_variant);
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.next_marker() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }
        self.read_nil()?;
        visitor.visit_none()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.read_nil()?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        self.open_array()?;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    /// Only a note has no fixed kind of value: it is text, or an array with a code.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if matches!(self.next_marker(), Some(Marker::FixArray(_))) {
            self.deserialize_seq(visitor)
        } else {
            self.deserialize_str(visitor)
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(TaggedError)
    }

    serde::forward_to_deserialize_any!(f32 f64);
}

/// The elements of an array, the entries of a map, or the content of a variant.
struct Elements<'a, 'de> {
    reader: &'a mut TaggedReader<'de>,
    remaining: u32,
}

impl Drop for Elements<'_, '_> {
    fn drop(&mut self) {
        self.reader.depth -= 1;
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = TaggedError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining as usize)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = TaggedError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

impl<'de> de::EnumAccess<'de> for Elements<'_, 'de> {
    type Error = TaggedError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Elements<'_, 'de> {
    type Error = TaggedError;

    fn unit_variant(self) -> Result<()> {
        if self.remaining == 0 { Ok(()) } else { Err(TaggedError) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(&mut *self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.reader.open_array()?)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.reader.open_map()?)
    }
}
