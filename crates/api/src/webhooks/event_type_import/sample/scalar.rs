//! Generates strings, numbers and booleans that are likely to match their schemas.

use serde_json::{Value, json};

use super::{lower_bound, pattern, upper_bound};

/// The maximum length of a generated string.
pub const STRING_CHARS_MAX: usize = 4_096;
/// Integers up to this magnitude are exact as floats.
const EXACT_MAX: f64 = 9e15;

/// An example string for each `format`. The names and addresses are from the ranges reserved for documentation.
const FORMATS: [(&[&str], &str); 14] = [
    (&["date-time"], "2026-01-31T12:00:00Z"),
    (&["date"], "2026-01-31"),
    (&["time"], "12:00:00Z"),
    (&["duration"], "PT1H"),
    (&["email", "idn-email"], "ann@example.com"),
    (&["hostname", "idn-hostname"], "example.com"),
    (&["uri", "url", "iri", "uri-reference", "iri-reference", "uri-template"], "https://example.com/"),
    (&["uuid"], "6f1c2a9e-4b7d-4c3a-9e58-0d2b7a1f5c64"),
    (&["ipv4"], "192.0.2.1"),
    (&["ipv6"], "2001:db8::1"),
    (&["byte", "base64"], "c3RyaW5n"),
    (&["json-pointer"], "/string"),
    (&["relative-json-pointer"], "0"),
    (&["int32", "int64", "uint32", "uint64", "decimal"], "1"),
];

/// Returns candidate values of a JSON type, the most natural first. Different values of `nth` give different
/// candidates.
pub fn candidate_values(kind: &str, schemas: &[&Value], nth: usize) -> Vec<Value> {
    match kind {
        "string" => candidate_strings(schemas, nth).into_iter().map(Value::String).collect(),
        "integer" | "number" => candidate_numbers(schemas, nth),
        "boolean" => vec![json!(nth == 0), json!(nth != 0)],
        _ => vec![Value::Null],
    }
}

fn candidate_strings(schemas: &[&Value], nth: usize) -> Vec<String> {
    let texts = |keyword: &'static str| schemas.iter().filter_map(move |schema| schema[keyword].as_str());
    let (min, max) = (lower_bound(schemas, "minLength").min(STRING_CHARS_MAX), upper_bound(schemas, "maxLength"));
    let formatted = texts("format").filter_map(|format| FORMATS.iter().find(|(names, _)| names.contains(&format)));
    let mut strings: Vec<String> = formatted.filter(|_| nth == 0).map(|(_, text)| (*text).to_owned()).collect();
    let word = if nth == 0 { "string".to_owned() } else { format!("{nth}string") };
    strings.push(word.chars().cycle().take(word.len().max(min).min(max)).collect());
    strings.extend(texts("pattern").flat_map(|source| pattern::candidate_strings(source, min, nth)));
    strings
}

fn candidate_numbers(schemas: &[&Value], nth: usize) -> Vec<Value> {
    let all = |keywords: &'static [&str]| {
        schemas.iter().flat_map(move |schema| keywords.iter().filter_map(|keyword| schema[keyword].as_f64()))
    };
    let low = all(&["minimum", "exclusiveMinimum"]).reduce(f64::max);
    let high = all(&["maximum", "exclusiveMaximum"]).reduce(f64::min);
    let step = all(&["multipleOf"]).reduce(f64::max).unwrap_or(1.0);
    let passed = nth as f64;
    let mut numbers = vec![1.0 + passed, step * (1.0 + passed)];
    numbers.extend(low.into_iter().flat_map(|low| [0.0, 1.0].map(|more| ((low / step).ceil() + more + passed) * step)));
    numbers.extend(
        high.into_iter().flat_map(|high| [0.0, 1.0].map(|less| ((high / step).floor() - less - passed) * step)),
    );
    numbers.extend(low.zip(high).map(|(low, high)| low + (high - low) / (2.0 + passed)));
    let written = |number: f64| match number.fract() == 0.0 && number.abs() < EXACT_MAX {
        true => json!(number as i64),
        false => json!(number),
    };
    numbers.into_iter().map(written).collect()
}
