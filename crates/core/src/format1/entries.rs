//! Converts log entries from format 1 to format 2.

use bytes::Bytes;
use rmpv::Value;

use super::values::{
    ConversionResult, append, convert_endpoint, convert_endpoint_spec, convert_event_type_spec, convert_secret, fields,
    headers, list, parse, variant, write,
};
use crate::{codec, command::EntryBatch};

/// Converts an encoded [`EntryBatch`]. An entry that is already converted is returned unchanged.
pub fn convert_entry(entry: &Bytes) -> ConversionResult<Bytes> {
    let mut batch = parse(entry)?;
    if list(&mut batch)?.len() != 3 {
        append(&mut batch, 2, [0.into()])?;
        let commands = list(&mut list(&mut batch)?[1])?;
        commands.retain_mut(|command| !is_peek(command));
        commands.iter_mut().try_for_each(command)?;
    }
    Ok(codec::encode(&codec::decode::<EntryBatch>(&write(&batch))?))
}

/// Returns whether a format 1 command is a peek. Peeks change nothing and are not commands in format 2, so they are
/// dropped.
fn is_peek(command: &mut Value) -> bool {
    matches!(variant(command), Some(("Check", check)) if check[0].as_str() == Some("Peek"))
}

fn command(command: &mut Value) -> ConversionResult {
    match variant(command) {
        Some(("Check", check)) => {
            // Remove the check's `mode` field.
            fields(check, 3)?.remove(0);
            Ok(())
        }
        Some(("Complete", complete)) => match list(complete)?.get_mut(5) {
            Some(publishing) => list(&mut fields(publishing, 3)?[0])?.iter_mut().try_for_each(convert_new_message),
            None => Ok(()),
        },
        Some(("Webhook", webhook)) => action(&mut fields(webhook, 4)?[0]),
        Some(("RecordOutcomes", record)) => list(&mut fields(record, 4)?[0])?
            .iter_mut()
            // Insert the field `asked` after `tries_before`.
            .try_for_each(|outcome| fields(outcome, 7).map(|outcome| outcome.insert(4, Value::Nil))),
        Some(("CopyOperational", copy)) => list(&mut fields(copy, 2)?[1])?
            .iter_mut()
            .try_for_each(|copied| convert_endpoint(&mut fields(copied, 8)?[2..])),
        _ => Ok(()),
    }
}

/// Converts a `NewMessage` by appending its ordering key field.
fn convert_new_message(message: &mut Value) -> ConversionResult {
    append(message, 6, [Value::Nil])
}

fn action(action: &mut Value) -> ConversionResult {
    // In format 2, commands that change an endpoint carry the retention of the operational events that they cause.
    // Format 1 had no such events.
    let retention = || [Value::from(0)];
    match variant(action) {
        Some(("CreateEndpoint", create)) => {
            let old = fields(create, 5)?;
            convert_endpoint_spec(&mut old[2])?;
            headers(&mut old[3])?;
            convert_secret(&mut old[4])?;
            append(create, 5, retention())
        }
        Some(("PutEndpoint", put)) => {
            let old = fields(put, 5)?;
            convert_endpoint_spec(&mut old[3])?;
            convert_secret(&mut old[4])?;
            append(put, 5, retention())
        }
        Some(("PatchEndpoint", change)) => {
            // Add a password field after the patch's URL, and an ordering and a retry schedule at its end.
            let patch = &mut fields(change, 3)?[2];
            append(patch, 8, [Value::Nil, Value::Nil])?;
            list(patch)?.insert(2, Value::Nil);
            append(change, 3, retention())
        }
        Some(("DeleteEndpoint", delete)) => append(delete, 2, retention()),
        Some(("SetHeaders", set)) => headers(&mut fields(set, 4)?[3]),
        Some(("RotateSecret", rotate)) => {
            convert_secret(&mut fields(rotate, 4)?[2])?;
            append(rotate, 4, retention())
        }
        Some(("Publish", publish)) => {
            convert_new_message(&mut fields(publish, 3)?[1])?;
            // Leave the new field `only` empty, so that the message goes to all endpoints.
            append(publish, 3, [Value::Nil])
        }
        Some(("EventType", change)) => match variant(change) {
            Some(("Create" | "Put", put)) => convert_event_type_spec(&mut fields(put, 2)?[1]),
            Some(("Patch", patch)) => append(&mut fields(patch, 2)?[1], 6, [Value::Nil]),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}
