//! Converts YAML to JSON text without building a tree, which would take many times the document's size in memory.

use std::fmt;

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};
use serde_saphyr::Budget;

/// The largest JSON output, which is twice the largest input. Quotes and escapes make JSON longer than YAML, and
/// aliases can multiply it.
const JSON_BYTES_MAX: usize = 16 << 20;

/// Converts a YAML document to JSON. The error includes the position of the mistake.
pub fn to_json(yaml: &str) -> Result<String, String> {
    let options = crate::parser_options(yaml, Budget::default().max_depth)?;
    let JsonWriter(json) = serde_saphyr::from_str_with_options(yaml, options).map_err(|error| error.to_string())?;
    Ok(String::from_utf8(json).expect("JSON is written in UTF-8"))
}

/// Returns the JSON without whitespace and needless escapes, keeping the order of its keys.
pub fn compact(json: &str) -> Option<String> {
    let JsonWriter(json) = serde_json::from_str(json).ok()?;
    String::from_utf8(json).ok()
}

struct JsonWriter(Vec<u8>);

impl<'de> Deserialize<'de> for JsonWriter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonWriter, D::Error> {
        let mut json = JsonWriter(Vec::new());
        deserializer.deserialize_any(&mut json)?;
        Ok(json)
    }
}

impl JsonWriter {
    fn write_scalar<E: Error>(&mut self, scalar: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(&mut self.0, &scalar).map_err(E::custom)?;
        match self.0.len() > JSON_BYTES_MAX {
            true => Err(E::custom(format!("the document has more than {JSON_BYTES_MAX} bytes as JSON"))),
            false => Ok(()),
        }
    }

    /// Closes an array or an object, removing the trailing comma.
    fn close_container(&mut self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for &mut JsonWriter {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut JsonWriter {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON has too")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.write_scalar(())
    }

    fn visit_none<E: Error>(self) -> Result<(), E> {
        self.write_scalar(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.write_scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while list.next_element_seed(&mut *self)?.is_some() {
            self.0.push(b',');
        }
        self.close_container(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        while let Some(name) = object.next_key::<Option<String>>()? {
            self.write_scalar(name.as_deref().unwrap_or("null"))?;
            self.0.push(b':');
            object.next_value_seed(&mut *self)?;
            self.0.push(b',');
        }
        self.close_container(b'}');
        Ok(())
    }
}
