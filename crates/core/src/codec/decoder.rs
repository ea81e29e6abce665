//! Deserialises each type only from the shape in which [`encode`](super::encode) writes it.
//!
//! rmp-serde's own deserializer accepts several encodings for every type: a struct may also be a map or a byte string.
//! With it, the parser and several ways to read a struct would be compiled for each of our hundreds of types, which
//! adds megabytes of code that never runs.

use rmp_serde::decode;
use serde::{
    Deserialize as _, Deserializer,
    de::{
        DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor, value::StrDeserializer,
    },
};

use super::{
    DEPTH_MAX,
    parser::{self, Error, Parser, ValueHeader},
};

pub(super) struct Decoder<'de> {
    parser: Parser<'de>,
    /// The current nesting depth: the number of arrays and maps that are being read.
    depth: usize,
}

// The methods that generic code calls are never inlined, so that they are compiled only once.
impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Decoder<'de> {
        let mut parser = Parser::from_read_ref(bytes);
        parser.set_max_depth(DEPTH_MAX);
        Decoder { parser, depth: 0 }
    }

    /// Returns whether all bytes were read.
    pub(super) fn consumed_all_input(self) -> bool {
        parser::consumed_all_input(self.parser)
    }

    fn enter_collection(&mut self, unread: usize) -> Result<CollectionReader<'_, 'de>, Error> {
        self.depth += 1;
        if self.depth >= DEPTH_MAX {
            return Err(decode::Error::DepthLimitExceeded.into());
        }
        Ok(CollectionReader { decoder: self, unread })
    }

    #[inline(never)]
    fn read_array(&mut self) -> Result<CollectionReader<'_, 'de>, Error> {
        let ValueHeader::Array(length) = parser::read_header(&mut self.parser)? else {
            return Err(Error::custom("expected an array"));
        };
        self.enter_collection(length)
    }

    #[inline(never)]
    fn read_map(&mut self) -> Result<CollectionReader<'_, 'de>, Error> {
        let ValueHeader::Map(length) = parser::read_header(&mut self.parser)? else {
            return Err(Error::custom("expected a map"));
        };
        self.enter_collection(length)
    }

    /// Reads the start of an enum variant, which is encoded as its name, or as a map from its name to its content.
    #[inline(never)]
    fn read_variant(&mut self) -> Result<Variant<'_, 'de>, Error> {
        let (name, has_content) = match parser::read_header(&mut self.parser)? {
            ValueHeader::Name(name) => (name, false),
            ValueHeader::Map(1) => (<&str>::deserialize(&mut self.parser)?, true),
            ValueHeader::Map(_) | ValueHeader::Array(_) => return Err(Error::custom("expected a variant")),
        };
        Ok(Variant { decoder: self, name, has_content })
    }
}

macro_rules! forward_to_parser {
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            Ok(self.parser.$method(visitor)?)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    // These methods have only a few visitor types, so forwarding them to rmp-serde adds little code.
    forward_to_parser! {
        deserialize_bool deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32 deserialize_f64
        deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_unit deserialize_identifier deserialize_any deserialize_ignored_any
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if parser::skip_nil(&mut self.parser)? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        if parser::skip_nil(&mut self.parser)? || self.read_array()?.close() {
            visitor.visit_unit()
        } else {
            Err(too_many_items_error())
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    #[inline(never)]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut items = self.read_array()?;
        let value = visitor.visit_seq(&mut items);
        if items.close() || value.is_err() { value } else { Err(too_many_items_error()) }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut entries = self.read_map()?;
        let value = visitor.visit_map(&mut entries);
        if entries.close() || value.is_err() { value } else { Err(too_many_items_error()) }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    #[inline(never)]
    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self.read_variant()?)
    }
}

/// An array or map that is being read.
struct CollectionReader<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    unread: usize,
}

impl CollectionReader<'_, '_> {
    /// Leaves the array or map, and returns whether all its items were read.
    #[inline]
    fn close(self) -> bool {
        self.decoder.depth -= 1;
        self.unread == 0
    }
}

#[cold]
fn too_many_items_error() -> Error {
    Error::custom("more items than the type has")
}

impl<'de> SeqAccess<'de> for &mut CollectionReader<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.unread == 0 {
            return Ok(None);
        }
        self.unread -= 1;
        Ok(Some(seed.deserialize(&mut *self.decoder)?))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.unread)
    }
}

impl<'de> MapAccess<'de> for &mut CollectionReader<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.unread)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    name: &'de str,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    #[inline]
    fn content_decoder(self) -> Result<&'a mut Decoder<'de>, Error> {
        if self.has_content { Ok(self.decoder) } else { Err(Error::custom("a variant lacks its content")) }
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.has_content { <()>::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.content_decoder()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.content_decoder()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.content_decoder()?.deserialize_seq(visitor)
    }
}
