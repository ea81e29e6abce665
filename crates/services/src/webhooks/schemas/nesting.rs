//! Bounds the validator's recursion depth. For each level of a payload, the validator enters every schema that `$ref`,
//! `allOf` and similar keywords apply to the same value. With a recursive schema, the two depths multiply, which could
//! overflow the stack.

use std::{collections::HashMap, ptr};

use percent_encoding::percent_decode_str;
use serde_json::Value;

/// The maximum number of schemas on the validator's call stack. A thread's stack can hold about twice as many.
const STACK_SCHEMAS_MAX: usize = 2_560;
/// The maximum number of nested schemas that apply to the same value. Real schemas have fewer than ten.
const CHAIN_MAX: usize = 256;
/// Keywords whose schemas apply to the same value as the schema that has them.
const IN_PLACE: [&str; 7] = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else"];

/// Returns the maximum depth of a payload that this schema can safely validate, or an error if the schema is nested too
/// deeply itself.
pub fn payload_depth_max(root: &Value) -> Result<usize, String> {
    let (mut lengths, mut longest, mut open) = (HashMap::new(), 1, vec![root]);
    while let Some(value) = open.pop() {
        match value {
            Value::Object(members) => {
                longest = longest.max(longest_schema_chain(root, value, CHAIN_MAX, &mut lengths));
                open.extend(members.values());
            }
            Value::Array(elements) => open.extend(elements),
            _ => {}
        }
        if longest > CHAIN_MAX {
            return Err(format!("more than {CHAIN_MAX} schemas apply to one value, one inside the other"));
        }
    }
    Ok(STACK_SCHEMAS_MAX / longest)
}

/// Returns the length of the longest chain of schemas that begins at `schema`, following it for at most `left` more
/// steps.
fn longest_schema_chain(
    root: &Value,
    schema: &Value,
    left: usize,
    lengths: &mut HashMap<*const Value, usize>,
) -> usize {
    let key = ptr::from_ref(schema);
    if let Some(length) = lengths.get(&key) {
        return *length;
    }
    if left == 0 {
        return 1;
    }
    // Stop at a cycle, as the validator does.
    lengths.insert(key, 0);
    let pointer = schema["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
    let mut inner = Vec::from_iter(pointer.and_then(|to| root.pointer(&percent_decode_str(to).decode_utf8_lossy())));
    for value in IN_PLACE.iter().filter_map(|keyword| schema.get(keyword)) {
        inner.extend(value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
    }
    let mut length = 1;
    for schema in inner {
        length = length.max(1 + longest_schema_chain(root, schema, left - 1, lengths));
    }
    lengths.insert(key, length);
    length
}

/// Whether objects and lists are nested in the value more than `levels` deep.
pub fn exceeds_depth(value: &Value, levels: usize) -> bool {
    match value {
        Value::Object(members) => levels == 0 || members.values().any(|member| exceeds_depth(member, levels - 1)),
        Value::Array(elements) => levels == 0 || elements.iter().any(|element| exceeds_depth(element, levels - 1)),
        _ => false,
    }
}
