//! Collects the problems that need an operator's attention, limited to those that the session may see.

use std::{collections::BTreeMap, time::Duration};

use onceward_core::webhooks::QualifiedInboxName;
use onceward_duration::format_duration;
use onceward_gates::receiving::inboxes::{RejectionCause, RejectionStats, VerificationStats};
use onceward_http::auth::AccessRequirement::Unbound;
use onceward_services::now_ms;
use onceward_settings::Permission;
use onceward_shard::ClusterStatus;
use tokio::time::Instant;

use super::{
    Console,
    failing_endpoints::{self, FailingEndpointRow},
    keys::UNSETTLED_MAX,
    nodes, pages,
    session::ConsoleSession,
};
use crate::page::{text::pluralize, ui::Tone};

/// The backup age above which a warning is shown. The alert `OncewardBackupIsOld` uses the same threshold.
const BACKUP_AGE_MS_MAX: u64 = 26 * 3_600_000;
/// How long a refused webhook is reported, and the longest that an event may wait unreported. The alerts
/// `OncewardEventsRefused` and `OncewardEventsWait` use the same thresholds.
const REFUSAL_SHOWN_MS: u64 = 3_600_000;
const WAITING_S_MAX: u64 = 900;
/// The timeout for reading the indeterminate keys. It is short, because the overview must load even while a shard has
/// no leader.
const KEYS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub struct AttentionItem {
    pub tone: Tone,
    pub text: String,
    /// The URL and the label of a link to the page that helps.
    pub link: Option<(String, &'static str)>,
}

/// Returns all findings, the most urgent first.
pub async fn collect_findings(
    console: &Console,
    session: &ConsoleSession,
    status: &ClusterStatus,
) -> Vec<AttentionItem> {
    let (reports, keys, inboxes, endpoints) = tokio::join!(
        nodes::query_node_reports(console),
        indeterminate_keys_finding(console, session),
        inbox_findings(console, session),
        endpoint_findings(console, session)
    );
    let nodes = pages::cluster::describe_problems(status, &reports).into_iter();
    let nodes = nodes.map(|text| AttentionItem {
        tone: Tone::Bad,
        text,
        link: Some((pages::CLUSTER.address.into(), "View cluster")),
    });
    let backup = last_backup_ms(console, session).and_then(|began_ms| backup_finding(began_ms, now_ms()));
    let backup = backup.or_else(|| first_backup_finding(console, status));
    let mut all: Vec<AttentionItem> = nodes.chain(keys).chain(inboxes).chain(endpoints).chain(backup).collect();
    all.sort_by_key(|finding| finding.tone);
    all
}

/// Returns the time of the last backup if the session may see it. The API reveals it in the backup status and as a
/// metric, so either permission is enough.
fn last_backup_ms(console: &Console, session: &ConsoleSession) -> Option<u64> {
    let may_see = session.has_permission(Permission::Backups) || session.has_permission(Permission::Metrics);
    console.services.node.stats().last_backup_ms.filter(|_| may_see)
}

fn backup_finding(began_ms: u64, now_ms: u64) -> Option<AttentionItem> {
    let age_ms = Some(now_ms.saturating_sub(began_ms)).filter(|age_ms| *age_ms > BACKUP_AGE_MS_MAX)?;
    Some(AttentionItem {
        tone: Tone::Warning,
        text: format!("The last good backup is {} old.", format_duration(age_ms)),
        link: None,
    })
}

fn first_backup_finding(console: &Console, status: &ClusterStatus) -> Option<AttentionItem> {
    (status.never_backed_up && console.services.warns_without_backup).then(|| AttentionItem {
        tone: Tone::Warning,
        text: "The cluster has never been backed up. Schedule backups with the setting backup.to.".to_owned(),
        link: None,
    })
}

async fn indeterminate_keys_finding(console: &Console, session: &ConsoleSession) -> Option<AttentionItem> {
    session.authorize(Permission::Keys).ok()?;
    let text = match console
        .services
        .node
        .list_indeterminate(UNSETTLED_MAX, Instant::now() + KEYS_TIMEOUT)
        .await
        .map(|all| all.len())
    {
        Ok(0) => return None,
        Ok(1) => "1 idempotency key waits for a decision.".to_owned(),
        Ok(keys) if keys < UNSETTLED_MAX as usize => format!("{keys} idempotency keys wait for a decision."),
        Ok(keys) => format!("At least {keys} idempotency keys wait for a decision."),
        Err(_) => "A shard doesn't answer, so idempotency keys may wait for a decision.".to_owned(),
    };
    Some(AttentionItem { tone: Tone::Warning, text, link: Some((pages::KEYS.address.into(), "Review keys")) })
}

async fn inbox_findings(console: &Console, session: &ConsoleSession) -> Vec<AttentionItem> {
    if session.authorize(Unbound(Permission::Webhooks)).is_err() {
        return Vec::new();
    }
    let (reports, gates) =
        (nodes::query_gate_reports(console).await, console.services.node.local_gates().unwrap_or_default());
    let finding = |tone, inbox: &QualifiedInboxName, text| AttentionItem {
        tone,
        text,
        link: Some((pages::inbox::path(inbox), "View inbox")),
    };
    let mut by_inbox = BTreeMap::<_, Vec<_>>::new();
    for of_node in reports.iter().flat_map(|report| &report.verifications) {
        by_inbox.entry(&of_node.inbox).or_default().push(of_node);
    }
    let refusing = gates.inboxes().filter_map(|inbox| {
        let why = &latest_suspected_event_loss(by_inbox.get(&inbox)?, now_ms())?.last_detail;
        Some(finding(Tone::Bad, &inbox, format!("The inbox {inbox} has refused webhooks: {why}.")))
    });
    let old = reports.iter().flat_map(|report| &report.backlogs).filter(|backlog| backlog.oldest_s > WAITING_S_MAX);
    let waiting = old.map(|backlog| {
        let (events, age) = (pluralize(backlog.events, "waiting event"), format_duration(backlog.oldest_s * 1_000));
        finding(
            Tone::Warning,
            &backlog.inbox,
            format!("The inbox {} has {events}. The oldest is {age} old.", backlog.inbox),
        )
    });
    refusing.chain(waiting).collect()
}

/// Returns an inbox's latest refusal that may have lost a real event.
fn latest_suspected_event_loss<'v>(of_nodes: &[&'v VerificationStats], now_ms: u64) -> Option<&'v RejectionStats> {
    let verified_ms = of_nodes.iter().map(|of_node| of_node.last_verified_wall_ms).max()?;
    let is_recent = |at_ms| now_ms.saturating_sub(at_ms) < REFUSAL_SHOWN_MS;
    let worrying = of_nodes.iter().flat_map(|of_node| &of_node.refusals).filter(|(cause, refused)| match cause {
        RejectionCause::Secret | RejectionCause::Time => {
            is_recent(refused.last_wall_ms) || refused.last_wall_ms > verified_ms
        }
        // Scanners send requests without a signature, so these matter only if no request was verified recently.
        RejectionCause::Header => is_recent(refused.last_wall_ms) && !is_recent(verified_ms),
        RejectionCause::TooLarge => is_recent(refused.last_wall_ms),
        RejectionCause::Failed => false,
    });
    worrying.map(|(_, refused)| refused).max_by_key(|refused| refused.last_wall_ms)
}

async fn endpoint_findings(console: &Console, session: &ConsoleSession) -> Vec<AttentionItem> {
    if !session.has_permission(Permission::Webhooks) {
        return Vec::new();
    }
    let list = failing_endpoints::list(console).await;
    let kinds = [("blocked", Tone::Bad), ("failing", Tone::Warning), ("disabled after failures", Tone::Warning)];
    let kind_of = |row: &FailingEndpointRow| if row.is_disabled { 2 } else { usize::from(!row.is_blocked) };
    let findings = kinds.into_iter().enumerate().filter_map(|(kind, (state, tone))| {
        let rows = list.rows.iter().filter(|row| kind_of(row) == kind).count() as u64;
        let (least, verb) = (if list.has_more { "At least " } else { "" }, if rows == 1 { "is" } else { "are" });
        let text = format!("{least}{} {verb} {state}.", pluralize(rows, "endpoint"));
        (rows > 0).then_some(AttentionItem {
            tone,
            text,
            link: Some((pages::DELIVERIES.address.into(), "View endpoints")),
        })
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_secret_is_reported_until_a_request_verifies_and_scanner_noise_is_ignored() {
        let worries = |cause, [refused_ago, verified_ago]: [u64; 2]| {
            let at_ms = |minutes_ago: u64| (1_000 - minutes_ago) * 60_000;
            let refusals =
                [(cause, RejectionStats { last_wall_ms: at_ms(refused_ago), ..RejectionStats::default() })].into();
            let (inbox, last_verified_wall_ms) =
                (QualifiedInboxName::from_url("inbox:a/b").unwrap(), at_ms(verified_ago));
            latest_suspected_event_loss(&[&VerificationStats { inbox, last_verified_wall_ms, refusals }], at_ms(0))
                .is_some()
        };
        let times = [[5, 1], [5, 900], [300, 900], [300, 200]];
        assert_eq!(times.map(|ago| worries(RejectionCause::Secret, ago)), [true, true, true, false]);
        assert_eq!(times.map(|ago| worries(RejectionCause::Header, ago)), [false, true, false, false]);
    }

    #[test]
    fn a_backup_needs_attention_after_26_hours() {
        let text = |began_ms, now_ms| backup_finding(began_ms, now_ms).map(|finding| finding.text);
        assert_eq!((text(0, BACKUP_AGE_MS_MAX), text(9, 0)), (None, None));
        assert_eq!(text(0, 3 * 86_400_000).as_deref(), Some("The last good backup is 3 days old."));
    }
}
