//! Reads the headers of MessagePack values with rmp-serde, and leaves their content to the caller.

use std::fmt;

use rmp_serde::decode::{self, ReadRefReader};
use serde::{
    Deserialize as _, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};

pub(super) type Parser<'de> = rmp_serde::Deserializer<ReadRefReader<'de, [u8]>>;

/// A decoding error. It is boxed to keep the many `Result`s that carry it small.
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

/// The header of a MessagePack value: a string, or the length of an array or map whose items follow.
pub(super) enum ValueHeader<'de> {
    Name(&'de str),
    Array(usize),
    Map(usize),
}

#[inline]
pub(super) fn read_header<'de>(parser: &mut Parser<'de>) -> Result<ValueHeader<'de>, Error> {
    let mut head = ValueHeader::Array(0);
    match parser.deserialize_any(&mut head) {
        // The parser reports the items of an array or map as unread, and continues with the first of them.
        Ok(()) | Err(decode::Error::LengthMismatch(_)) => Ok(head),
        Err(error) => Err(error.into()),
    }
}

impl<'de> Visitor<'de> for &mut ValueHeader<'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name, an array or a map")
    }

    fn visit_borrowed_str<E>(self, name: &'de str) -> Result<(), E> {
        *self = ValueHeader::Name(name);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<(), A::Error> {
        *self = ValueHeader::Array(items.size_hint().expect("MessagePack states the length"));
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<(), A::Error> {
        *self = ValueHeader::Map(entries.size_hint().expect("MessagePack states the length"));
        Ok(())
    }
}

/// Reads the next value if it is nil, and returns whether it was.
#[inline(never)]
pub(super) fn skip_nil(parser: &mut Parser<'_>) -> Result<bool, Error> {
    Ok(Option::<NoopValue>::deserialize(parser)?.is_none())
}

struct NoopValue;

impl<'de> serde::Deserialize<'de> for NoopValue {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<NoopValue, D::Error> {
        Ok(NoopValue)
    }
}

/// Returns whether all bytes were read.
pub(super) fn consumed_all_input(mut parser: Parser<'_>) -> bool {
    // A parser that borrows its input doesn't expose its position. It is at the end if it fails to read another value's
    // marker byte.
    matches!(bool::deserialize(&mut parser), Err(decode::Error::InvalidMarkerRead(_)))
}
