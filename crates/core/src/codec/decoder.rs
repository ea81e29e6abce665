//! Deserialises each type only from the shape in which [`encode`](super::encode) writes it.
//!
//! rmp-serde's own deserializer offers every shape to every type: a struct may also be a map, or a string of bytes. So
//! its parser and several ways to read a struct would be compiled for each of our hundreds of types, in megabytes of
//! code that never runs.

use rmp_serde::decode;
use serde::{
    Deserialize as _, Deserializer,
    de::{DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor},
    forward_to_deserialize_any,
};

use super::{
    DEPTH_MAX,
    tokens::{Error, Token, Tokens},
};

pub(super) struct Decoder<'de> {
    tokens: Tokens<'de>,
    /// The number of open arrays and maps.
    depth: usize,
}

// What the generic code calls is never inlined, so that it exists once.
impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Decoder<'de> {
        Decoder { tokens: Tokens::new(bytes), depth: 0 }
    }

    /// Returns whether all bytes were read.
    pub(super) fn finish(self) -> bool {
        self.tokens.finish()
    }

    fn open(&mut self, unread: usize) -> Result<Items<'_, 'de>, Error> {
        self.depth += 1;
        if self.depth >= DEPTH_MAX {
            return Err(decode::Error::DepthLimitExceeded.into());
        }
        Ok(Items { decoder: self, unread })
    }

    #[inline(never)]
    fn array(&mut self) -> Result<Items<'_, 'de>, Error> {
        match self.tokens.next()? {
            Token::Array(length) => self.open(length),
            other => Err(other.instead_of("an array")),
        }
    }

    #[inline(never)]
    fn name(&mut self) -> Result<&'de str, Error> {
        match self.tokens.next()? {
            Token::Str(name) => Ok(name),
            other => Err(other.instead_of("a name")),
        }
    }

    #[inline(never)]
    fn skip_nil(&mut self) -> Result<bool, Error> {
        let is_nil = matches!(self.tokens.peek()?, Token::Nil);
        if is_nil {
            self.tokens.next()?;
        }
        Ok(is_nil)
    }

    /// Begins a variant, which is its name, or a map from its name to its content.
    #[inline(never)]
    fn variant(&mut self) -> Result<Variant<'_, 'de>, Error> {
        let has_content = matches!(self.tokens.peek()?, Token::Map(1));
        if has_content {
            self.tokens.next()?;
        }
        Ok(Variant { decoder: self, has_content })
    }

    /// Reads 16 bytes, or a narrower integer.
    #[inline(never)]
    fn wide_integer(&mut self) -> Result<i128, Error> {
        let token = self.tokens.next()?;
        let value = match token {
            Token::Unsigned(value) => Some(value.into()),
            Token::Signed(value) => Some(value.into()),
            Token::Bytes(bytes) => bytes.try_into().ok().map(i128::from_be_bytes),
            _ => None,
        };
        value.ok_or_else(|| token.instead_of("an integer"))
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    #[inline(never)]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.tokens.next()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Str(value) => visitor.visit_borrowed_str(value),
            Token::Bytes(value) => visitor.visit_borrowed_bytes(value),
            Token::Array(length) => self.open(length)?.visit_as_array(visitor),
            Token::Map(length) => self.open(length)?.visit_as_map(visitor),
        }
    }

    // There are few visitors for these.
    forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit map ignored_any
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i128(self.wide_integer()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u128(self.wide_integer()?.cast_unsigned())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.skip_nil()? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        match self.tokens.next()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.instead_of("an empty array")),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    #[inline(never)]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.array()?.visit_as_array(visitor)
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
        visitor.visit_enum(self.variant()?)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.name()?)
    }
}

/// An open array or map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    unread: usize,
}

impl<'de> Items<'_, 'de> {
    fn visit_as_array<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_seq(&mut self);
        if self.close() || value.is_err() { value } else { Err(excess()) }
    }

    fn visit_as_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_map(&mut self);
        if self.close() || value.is_err() { value } else { Err(excess()) }
    }

    /// Returns whether all items were read.
    #[inline]
    fn close(self) -> bool {
        self.decoder.depth -= 1;
        self.unread == 0
    }
}

#[cold]
fn excess() -> Error {
    Error::custom("more items than the type has")
}

impl<'de> SeqAccess<'de> for &mut Items<'_, 'de> {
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

impl<'de> MapAccess<'de> for &mut Items<'_, 'de> {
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
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    #[inline(never)]
    fn content(self) -> Result<&'a mut Decoder<'de>, Error> {
        if self.has_content { Ok(self.decoder) } else { Err(Error::custom("a variant lacks its content")) }
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.has_content { <()>::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.content()?.deserialize_seq(visitor)
    }
}
