//! Converts log entries from format 1 to format 2.

use bytes::Bytes;
use rmpv::Value;

use super::values::{
    ConversionResult, append_fields, array_mut, convert_endpoint, convert_endpoint_spec, convert_event_type_spec,
    convert_headers, convert_secret, enum_variant_mut, parse, struct_fields_mut, to_bytes,
};
use crate::{codec, command::EntryBatch};

/// Converts an encoded [`EntryBatch`]. An entry that is already converted is returned unchanged.
pub fn convert_entry(entry: &Bytes) -> ConversionResult<Bytes> {
    let mut batch = parse(entry)?;
    if array_mut(&mut batch)?.len() != 3 {
        append_fields(&mut batch, 2, [0.into()])?;
        let commands = array_mut(&mut array_mut(&mut batch)?[1])?;
        commands.retain_mut(|command| !is_peek(command));
        commands.iter_mut().try_for_each(convert_command)?;
    }
    Ok(codec::encode(&codec::decode::<EntryBatch>(&to_bytes(&batch))?))
}

/// Returns whether a format 1 command is a peek. Peeks change nothing and are not commands in format 2, so they are
/// dropped.
fn is_peek(command: &mut Value) -> bool {
    matches!(enum_variant_mut(command), Some(("Check", check)) if check[0].as_str() == Some("Peek"))
}

fn convert_command(command: &mut Value) -> ConversionResult {
    match enum_variant_mut(command) {
        Some(("Check", check)) => {
            // Remove the check's `mode` field.
            struct_fields_mut(check, 3)?.remove(0);
            Ok(())
        }
        Some(("Complete", complete)) => match array_mut(complete)?.get_mut(5) {
            Some(publishing) => {
                array_mut(&mut struct_fields_mut(publishing, 3)?[0])?.iter_mut().try_for_each(convert_new_message)
            }
            None => Ok(()),
        },
        Some(("Webhook", webhook)) => convert_webhook_action(&mut struct_fields_mut(webhook, 4)?[0]),
        Some(("RecordOutcomes", record)) => array_mut(&mut struct_fields_mut(record, 4)?[0])?
            .iter_mut()
            // Insert the field `asked` after `tries_before`.
            .try_for_each(|outcome| struct_fields_mut(outcome, 7).map(|outcome| outcome.insert(4, Value::Nil))),
        Some(("CopyOperational", copy)) => array_mut(&mut struct_fields_mut(copy, 2)?[1])?
            .iter_mut()
            .try_for_each(|copied| convert_endpoint(&mut struct_fields_mut(copied, 8)?[2..])),
        _ => Ok(()),
    }
}

/// Converts a `NewMessage` by appending its ordering key field.
fn convert_new_message(message: &mut Value) -> ConversionResult {
    append_fields(message, 6, [Value::Nil])
}

fn convert_webhook_action(action: &mut Value) -> ConversionResult {
    // In format 2, commands that change an endpoint carry the retention of the operational events that they cause.
    // Format 1 had no such events.
    let retention = || [Value::from(0)];
    match enum_variant_mut(action) {
        Some(("CreateEndpoint", create)) => {
            let old = struct_fields_mut(create, 5)?;
            convert_endpoint_spec(&mut old[2])?;
            convert_headers(&mut old[3])?;
            convert_secret(&mut old[4])?;
            append_fields(create, 5, retention())
        }
        Some(("PutEndpoint", put)) => {
            let old = struct_fields_mut(put, 5)?;
            convert_endpoint_spec(&mut old[3])?;
            convert_secret(&mut old[4])?;
            append_fields(put, 5, retention())
        }
        Some(("PatchEndpoint", change)) => {
            // Add a password field after the patch's URL, and an ordering and a retry schedule at its end.
            let patch = &mut struct_fields_mut(change, 3)?[2];
            append_fields(patch, 8, [Value::Nil, Value::Nil])?;
            array_mut(patch)?.insert(2, Value::Nil);
            append_fields(change, 3, retention())
        }
        Some(("DeleteEndpoint", delete)) => append_fields(delete, 2, retention()),
        Some(("SetHeaders", set)) => convert_headers(&mut struct_fields_mut(set, 4)?[3]),
        Some(("RotateSecret", rotate)) => {
            convert_secret(&mut struct_fields_mut(rotate, 4)?[2])?;
            append_fields(rotate, 4, retention())
        }
        Some(("Publish", publish)) => {
            convert_new_message(&mut struct_fields_mut(publish, 3)?[1])?;
            // Leave the new field `only` empty, so that the message goes to all endpoints.
            append_fields(publish, 3, [Value::Nil])
        }
        Some(("EventType", change)) => match enum_variant_mut(change) {
            Some(("Create" | "Put", put)) => convert_event_type_spec(&mut struct_fields_mut(put, 2)?[1]),
            Some(("Patch", patch)) => append_fields(&mut struct_fields_mut(patch, 2)?[1], 6, [Value::Nil]),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}
