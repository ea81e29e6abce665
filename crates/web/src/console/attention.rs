//! What needs a person's attention, as far as the session may see it.

use std::time::Duration;

use onceward_api::now_ms;
use onceward_settings::Right;
use onceward_shard::ClusterStatus;
use tokio::time::Instant;

use super::{Console, failing, keys::UNSETTLED_MAX, nodes, pages, session::Session};
use crate::page::{
    text::{count, duration},
    ui::Tone,
};

/// The alert `OncewardBackupIsOld` has the same limit.
const BACKUP_AGE_MS_MAX: u64 = 26 * 3_600_000;
/// The first page must open while a shard has no leader.
const KEYS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    pub tone: Tone,
    pub text: String,
    /// The address and the name of the page that helps.
    pub link: Option<(&'static str, &'static str)>,
}

/// The most urgent comes first.
pub async fn findings(console: &Console, session: &Session, status: &ClusterStatus) -> Vec<Finding> {
    let (reports, keys, endpoints) =
        tokio::join!(nodes::reports(console), of_keys(console, session), of_endpoints(console, session));
    let nodes = pages::cluster::problems(status, &reports).into_iter();
    let nodes =
        nodes.map(|text| Finding { tone: Tone::Bad, text, link: Some((pages::CLUSTER.address, "View cluster")) });
    let backup = last_backup_ms(console, session).and_then(|began_ms| of_backup(began_ms, now_ms()));
    let mut all: Vec<Finding> = nodes.chain(keys).chain(endpoints).chain(backup).collect();
    all.sort_by_key(|finding| finding.tone);
    all
}

/// The API tells the time of the last backup in its status and as a metric.
fn last_backup_ms(console: &Console, session: &Session) -> Option<u64> {
    let may_see = session.may(Right::Backups) || session.may(Right::Metrics);
    console.api.service.stats().last_backup_ms.filter(|_| may_see)
}

fn of_backup(began_ms: u64, now_ms: u64) -> Option<Finding> {
    let age_ms = Some(now_ms.saturating_sub(began_ms)).filter(|age_ms| *age_ms > BACKUP_AGE_MS_MAX)?;
    Some(Finding {
        tone: Tone::Warning,
        text: format!("The last good backup is {} old.", duration(age_ms)),
        link: None,
    })
}

async fn of_keys(console: &Console, session: &Session) -> Option<Finding> {
    session.check(Right::Keys).ok()?;
    let text =
        match console.api.service.unsettled(UNSETTLED_MAX, Instant::now() + KEYS_TIMEOUT).await.map(|all| all.len()) {
            Ok(0) => return None,
            Ok(1) => "1 idempotency key waits for a decision.".to_owned(),
            Ok(keys) if keys < UNSETTLED_MAX as usize => format!("{keys} idempotency keys wait for a decision."),
            Ok(keys) => format!("At least {keys} idempotency keys wait for a decision."),
            Err(_) => "A shard doesn't answer, so idempotency keys may wait for a decision.".to_owned(),
        };
    Some(Finding { tone: Tone::Warning, text, link: Some((pages::KEYS.address, "Review keys")) })
}

async fn of_endpoints(console: &Console, session: &Session) -> Vec<Finding> {
    if !session.may(Right::Webhooks) {
        return Vec::new();
    }
    let list = failing::list(console).await;
    let kinds = [(false, "failing"), (true, "disabled after failures")];
    let findings = kinds.into_iter().filter_map(|(is_disabled, state)| {
        let rows = list.rows.iter().filter(|row| row.is_disabled == is_disabled).count() as u64;
        let (least, verb) = (if list.has_more { "At least " } else { "" }, if rows == 1 { "is" } else { "are" });
        let text = format!("{least}{} {verb} {state}.", count(rows, "endpoint"));
        (rows > 0).then_some(Finding {
            tone: Tone::Warning,
            text,
            link: Some((pages::DELIVERIES.address, "View endpoints")),
        })
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_needs_attention_after_26_hours() {
        let text = |began_ms, now_ms| of_backup(began_ms, now_ms).map(|finding| finding.text);
        assert_eq!((text(0, BACKUP_AGE_MS_MAX), text(9, 0)), (None, None));
        assert_eq!(text(0, 3 * 86_400_000).as_deref(), Some("The last good backup is 3 days old."));
    }
}
