//! Edits MessagePack values, and converts those that occur in both rows and entries.

use bytes::Bytes;
use rmpv::Value;

use crate::codec::{DEPTH_MAX, DecodeError, FORMAT_VERSION};

pub(super) type ConversionResult<T = ()> = Result<T, DecodeError>;

pub(super) fn malformed_error(what: impl std::fmt::Display) -> DecodeError {
    DecodeError::Malformed(format!("not of format 1: {what}"))
}

pub(super) fn parse(bytes: &[u8]) -> ConversionResult<Value> {
    let (&version, mut body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if version != FORMAT_VERSION {
        return Err(DecodeError::UnknownVersion(version));
    }
    // rmpv counts each nesting level twice.
    let value = rmpv::decode::read_value_with_max_depth(&mut body, 2 * DEPTH_MAX).map_err(malformed_error)?;
    if body.is_empty() { Ok(value) } else { Err(DecodeError::TrailingBytes) }
}

pub(super) fn to_bytes(value: &Value) -> Bytes {
    let mut bytes = vec![FORMAT_VERSION];
    rmpv::encode::write_value(&mut bytes, value).expect("a Vec takes every byte");
    bytes.into()
}

pub(super) fn array_mut(value: &mut Value) -> ConversionResult<&mut Vec<Value>> {
    match value {
        Value::Array(items) => Ok(items),
        _ => Err(malformed_error("an array is expected")),
    }
}

/// Returns the fields of a struct, which must have `count` of them.
pub(super) fn struct_fields_mut(value: &mut Value, count: usize) -> ConversionResult<&mut Vec<Value>> {
    let fields = array_mut(value)?;
    if fields.len() == count {
        Ok(fields)
    } else {
        Err(malformed_error(format!("{} fields instead of {count}", fields.len())))
    }
}

/// Returns the name and the content of an enum's variant, or `None` if it has no content.
pub(super) fn enum_variant_mut(value: &mut Value) -> Option<(&str, &mut Value)> {
    let Value::Map(entries) = value else { return None };
    let [(name, content)] = &mut entries[..] else { return None };
    Some((name.as_str()?, content))
}

/// Appends fields to a struct that has `count` of them.
pub(super) fn append_fields<const N: usize>(value: &mut Value, count: usize, added: [Value; N]) -> ConversionResult {
    struct_fields_mut(value, count)?.extend(added);
    Ok(())
}

/// Converts an `EndpointSpec`: inserts a password after its URL, and appends an ordering, a retry schedule and
/// `polled`.
pub(super) fn convert_endpoint_spec(spec: &mut Value) -> ConversionResult {
    append_fields(spec, 7, ["BestEffort".into(), Value::Nil, false.into()])?;
    array_mut(spec)?.insert(1, Value::Nil);
    Ok(())
}

/// Converts an `EventTypeSpec` by appending the field `validates`.
pub(super) fn convert_event_type_spec(spec: &mut Value) -> ConversionResult {
    append_fields(spec, 6, [false.into()])
}

/// Converts four consecutive fields of an endpoint: its spec, headers, secret and previous secrets.
pub(super) fn convert_endpoint(fields: &mut [Value]) -> ConversionResult {
    convert_endpoint_spec(&mut fields[0])?;
    convert_headers(&mut fields[1])?;
    convert_secret(&mut fields[2])?;
    array_mut(&mut fields[3])?
        .iter_mut()
        .try_for_each(|previous| convert_secret(&mut self::struct_fields_mut(previous, 2)?[0]))
}

/// Wraps the value of each header in a `SealedSecret`. Nil means that the header is removed, and is left unchanged.
pub(super) fn convert_headers(headers: &mut Value) -> ConversionResult {
    let Value::Map(entries) = headers else { return Err(malformed_error("headers are expected")) };
    entries.iter_mut().filter(|(_, value)| !value.is_nil()).try_for_each(|(_, value)| wrap_in_sealed_secret(value))
}

/// Wraps the raw bytes of a signing key in a `Secret`.
pub(super) fn convert_secret(key: &mut Value) -> ConversionResult {
    wrap_in_sealed_secret(key)?;
    *key = Value::Array(vec!["Hmac".into(), key.clone()]);
    Ok(())
}

fn wrap_in_sealed_secret(value: &mut Value) -> ConversionResult {
    let bytes = value.as_slice().ok_or_else(|| malformed_error("text or bytes are expected"))?;
    *value = Value::Map(vec![("Clear".into(), Value::Binary(bytes.to_vec()))]);
    Ok(())
}
