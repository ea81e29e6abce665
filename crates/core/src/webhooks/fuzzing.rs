//! A fuzz target for decoding every kind of webhook row, as those types are private to this crate. It is compiled only
//! by cargo-fuzz, which sets `cfg(fuzzing)`, and in tests, which keep it from breaking unnoticed.

use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    apps::portal::PortalTokenRow,
    background::job::JobRow,
    deliveries::outcome::DeliveryStatus,
    endpoints::endpoint::EndpointView,
    rows::{
        AppRow, AttemptRow, DeletionCursor, DeliveryRow, EndpointRow, EndpointState, EventIdRow, EventTypeRow,
        EventTypeTotalsRow, LastId, MessageRow, QueueRow, QueuedMessageRow, StoredReplyRow,
    },
};
use crate::{
    codec::{self, keys::Kind},
    id::{AppId, MessageId},
};

/// Decodes arbitrary bytes as a webhook row of this kind, and encodes it again. Returns whether it could be decoded.
///
/// # Panics
///
/// If the round trip changes the row, or if a cancelled delivery is still pending.
pub fn fuzz_row(kind: Kind, row: &[u8]) -> bool {
    match kind {
        Kind::Ids => round_trip::<LastId>(row).is_some(),
        Kind::App => round_trip::<AppRow>(row).is_some(),
        Kind::AppUid => round_trip::<AppId>(row).is_some(),
        Kind::Inbox => round_trip::<super::EndpointKey>(row).is_some(),
        Kind::Endpoint => round_trip::<EndpointRow>(row).is_some(),
        Kind::EndpointUid | Kind::AttemptOfEndpoint | Kind::Numbered => round_trip::<MessageId>(row).is_some(),
        Kind::EndpointState => round_trip::<EndpointState>(row).is_some(),
        Kind::EventId => round_trip::<EventIdRow>(row).is_some(),
        Kind::Attempt => round_trip::<AttemptRow>(row).is_some(),
        Kind::Request => round_trip::<StoredReplyRow>(row).is_some(),
        Kind::EventType => round_trip::<EventTypeRow>(row).is_some(),
        Kind::BulkDeletion => round_trip::<DeletionCursor>(row).is_some(),
        Kind::Job => round_trip::<JobRow>(row).is_some(),
        Kind::PortalToken => round_trip::<PortalTokenRow>(row).is_some(),
        Kind::DeletedEndpoint => round_trip::<EndpointView>(row).is_some(),
        Kind::Queue => round_trip::<QueueRow>(row).is_some(),
        Kind::Queued => round_trip::<QueuedMessageRow>(row).is_some(),
        Kind::EventTypes => round_trip::<EventTypeTotalsRow>(row).is_some(),
        Kind::OperationalRevision | Kind::Consumer | Kind::NextTurn | Kind::NextTask => {
            round_trip::<u64>(row).is_some()
        }
        Kind::Message => {
            let Some(message) = round_trip::<MessageRow>(row) else { return false };
            assert!(message.payload_expires_at.is_some() || message.next_expiry() == message.expires_at);
            true
        }
        Kind::Delivery => {
            let Some(delivery) = round_trip::<DeliveryRow>(row) else { return false };
            let was_due = delivery.due.is_some() || delivery.status == DeliveryStatus::Pending;
            let cancelled = delivery.into_cancelled();
            let is_settled = matches!(cancelled.status, DeliveryStatus::Failed | DeliveryStatus::Succeeded);
            assert!(cancelled.due.is_none() && (!was_due || is_settled));
            true
        }
        Kind::DeliveryCounts => round_trip::<super::deliveries::counts::CountsRow>(row).is_some(),
        Kind::Due => round_trip::<u32>(row).is_some(),
        Kind::Payload => super::messages::payload::to_uncompressed(&row.to_vec().into()).is_some(),
        Kind::Turn | Kind::Task => row.is_empty(),
        _ => false,
    }
}

fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) -> Option<T> {
    let value = codec::decode::<T>(bytes).ok()?;
    assert_eq!(codec::decode::<T>(&codec::encode(&value)).as_ref(), Ok(&value));
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_rows_pass_the_fuzz_target() {
        let bytes = |hex: &str| -> Vec<u8> {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
            (0..hex.len()).step_by(2).map(byte).collect()
        };
        let of_data = include_str!("../../tests/golden/webhook_rows.hex");
        let of_system = include_str!("../../tests/golden/webhook_system_rows.hex");
        let mut kinds = std::collections::BTreeSet::new();
        for line in of_data.lines().chain(of_system.lines()) {
            let Some((key, value)) = line.strip_prefix("state ").and_then(|line| line.split_once(' ')) else {
                continue;
            };
            let kind = Kind::from_key(&bytes(key)).expect("a kind");
            let is_newer = (Kind::Job as u8..=Kind::NextTask as u8).contains(&(kind as u8));
            if (Kind::Ids as u8..=Kind::OperationalRevision as u8).contains(&(kind as u8)) || is_newer {
                assert!(fuzz_row(kind, &bytes(value)), "{kind:?} {value}");
                kinds.insert(kind as u8);
            }
        }
        assert_eq!(kinds.len(), 29, "every kind of row of webhooks is in the golden files");
    }
}
