//! Reads MessagePack as a flat sequence of tokens, with one copy of rmp-serde's parser.

use std::fmt;

use rmp_serde::decode::{self, ReadRefReader};
use serde::{
    Deserializer as _,
    de::{self, MapAccess, SeqAccess, Unexpected, Visitor},
};

/// A scalar, or the length of the array or map whose items follow.
#[derive(Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Str(&'de str),
    Bytes(&'de [u8]),
    Array(usize),
    Map(usize),
}

/// Why a value can't be read. The box keeps the many results that carry it small.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct Error(Box<decode::Error>);

impl From<decode::Error> for Error {
    #[cold]
    #[inline(never)]
    fn from(error: decode::Error) -> Error {
        Error(Box::new(error))
    }
}

impl de::Error for Error {
    #[cold]
    fn custom<T: fmt::Display>(message: T) -> Error {
        decode::Error::custom(message).into()
    }
}

impl Token<'_> {
    #[cold]
    pub(super) fn instead_of(self, expected: &str) -> Error {
        let found = match self {
            Token::Nil => Unexpected::Unit,
            Token::Bool(value) => Unexpected::Bool(value),
            Token::Unsigned(value) => Unexpected::Unsigned(value),
            Token::Signed(value) => Unexpected::Signed(value),
            Token::Float(value) => Unexpected::Float(value),
            Token::Str(_) => Unexpected::Other("string"),
            Token::Bytes(value) => Unexpected::Bytes(value),
            Token::Array(_) => Unexpected::Seq,
            Token::Map(_) => Unexpected::Map,
        };
        de::Error::invalid_type(found, &expected)
    }
}

pub(super) struct Tokens<'de> {
    parser: rmp_serde::Deserializer<ReadRefReader<'de, [u8]>>,
    peeked: Option<Token<'de>>,
}

impl<'de> Tokens<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Tokens<'de> {
        Tokens { parser: rmp_serde::Deserializer::from_read_ref(bytes), peeked: None }
    }

    #[inline]
    pub(super) fn next(&mut self) -> Result<Token<'de>, Error> {
        let token = self.peek()?;
        self.peeked = None;
        Ok(token)
    }

    #[inline]
    pub(super) fn peek(&mut self) -> Result<Token<'de>, Error> {
        if self.peeked.is_none() {
            self.parse()?;
        }
        Ok(self.peeked.expect("a token was parsed"))
    }

    #[inline(never)]
    fn parse(&mut self) -> Result<(), Error> {
        match self.parser.deserialize_any(StoreIn(&mut self.peeked)) {
            // The parser reports the items of an array or map as unread, and continues with the first of them.
            Ok(()) | Err(decode::Error::LengthMismatch(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether all bytes were read.
    pub(super) fn finish(mut self) -> bool {
        // A parser that borrows its input doesn't say where it is. It is at the end if no further value begins.
        matches!(self.parser.deserialize_bool(StoreIn(&mut None)), Err(decode::Error::InvalidMarkerRead(_)))
    }
}

struct StoreIn<'a, 'de>(&'a mut Option<Token<'de>>);

impl<'de> StoreIn<'_, 'de> {
    fn store<E>(self, token: Token<'de>) -> Result<(), E> {
        *self.0 = Some(token);
        Ok(())
    }
}

impl<'de> Visitor<'de> for StoreIn<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that is no extension")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.store(Token::Nil)
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.store(Token::Bool(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.store(Token::Unsigned(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.store(Token::Signed(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        self.store(Token::Float(value))
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<(), E> {
        self.store(Token::Str(value))
    }

    fn visit_borrowed_bytes<E>(self, value: &'de [u8]) -> Result<(), E> {
        self.store(Token::Bytes(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<(), A::Error> {
        self.store(Token::Array(items.size_hint().expect("MessagePack states the length")))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<(), A::Error> {
        self.store(Token::Map(entries.size_hint().expect("MessagePack states the length")))
    }
}
