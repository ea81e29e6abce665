//! Removes from a history the calls that a restore from backup may have lost, so that the checkers can require all the
//! rest to survive.

use std::{borrow::Cow, collections::HashSet};

use crate::{
    history::{CallOutcome, ClientCall, History, Operation, Reply, Restore},
    inbound_events,
};

/// Returns the history as the last restored cluster may have seen it. A call that was answered before a backup began
/// stays as it is. A call that ran during the backup gets an unknown outcome, and one between the backup and its
/// restore is left out.
pub fn surviving_history(history: &History) -> Cow<'_, History> {
    if history.restores.is_empty() {
        return Cow::Borrowed(history);
    }
    let restores = &history.restores;
    let may_be_lost = |us: u64| restores.iter().any(|restore| (restore.backup_from_us..=restore.at_us).contains(&us));
    let mut left = history.clone();
    left.operations.retain_mut(|operation| restores.iter().all(|restore| survives(operation, restore)));

    // A gate calls its upstream again for a key that the backup lacks.
    let (late, early): (Vec<_>, Vec<_>) = history.upstream_calls.iter().partition(|call| may_be_lost(call.at_us));
    let mut forgotten: HashSet<&str> = HashSet::new();
    for call in late {
        if !early.iter().any(|other| other.key == call.key && other.at_us < call.at_us) {
            forgotten.insert(&call.key);
        }
    }
    left.upstream_calls.retain(|call| !forgotten.contains(call.key.as_str()));
    left.operations
        .retain(|operation| !matches!(&operation.call, ClientCall::Pay { key } if forgotten.contains(key.as_str())));

    // The final reads find every message that the backup had.
    let found: HashSet<(&str, &str)> = left.operations.iter().filter_map(found_message).collect();
    left.deliveries.retain(|it| !may_be_lost(it.at_us) || found.contains(&(&it.event_id, &it.message_id)));
    // An event that the backup lacks is stored anew when it comes again.
    let known: HashSet<&String> =
        left.operations.iter().filter_map(|it| Some(inbound_events::acknowledgement(it)?.0)).collect();
    left.forwarded_events.retain(|it| !may_be_lost(it.at_us) || known.contains(&it.message_id));

    let meets = |restore: &Restore, from_us, until_us| from_us <= restore.formed_us && restore.at_us <= until_us;
    left.isolations.retain(|alone| !restores.iter().any(|restore| meets(restore, alone.from_us, alone.until_us)));
    Cow::Owned(left)
}

/// Returns false if the call is certainly lost, and makes its outcome unknown if it may be.
fn survives(operation: &mut Operation, restore: &Restore) -> bool {
    let Operation { invoked_us, returned_us, .. } = *operation;
    if operation.reply().is_none() || returned_us < restore.backup_from_us || invoked_us > restore.at_us {
        return true;
    }
    operation.outcome = CallOutcome::Unknown;
    invoked_us <= restore.backup_until_us || returned_us > restore.at_us
}

/// Returns the event id and the id of the message that a call has published or read.
fn found_message(operation: &Operation) -> Option<(&str, &str)> {
    match (&operation.call, operation.reply()?) {
        (ClientCall::GetMessage { event_id, .. }, Reply::Message { id, .. }) => Some((event_id, id)),
        (ClientCall::Publish { message, .. }, Reply::Message { id, .. }) => Some((&message.event_id, id)),
        _ => None,
    }
}
