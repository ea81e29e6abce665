//! Reads and searches the audit log, the newest event first.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    extract::{Query, State},
    http::StatusCode,
};
use maud::Markup;
use onceward_core::audit::{AuditCursor, AuditEntry, AuditQuery, AuditSection, PAGE_MAX};
use onceward_http::call::Deadline;
use onceward_services::Services;
use onceward_settings::Permission;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, applications,
    pages::{self, ErrorPage, audit::EventRow},
    session::ConsoleSession,
};

const EVENTS_SHOWN: usize = 50;

pub async fn list(
    State(console): State<Arc<Console>>,
    session: ConsoleSession,
    Deadline(deadline): Deadline,
    Query(shown): Query<ConsoleQuery>,
) -> Result<Markup, ErrorPage> {
    session.authorize(Permission::Cluster)?;
    let (services, text, section) = (&console.services, shown.q.trim(), AuditSection::parse(&shown.section));
    let (customers, lacks_customers) = find_customers(services, &session, text, deadline).await;
    let words = text.to_lowercase();

    // Names have no index, so keep scanning until half of the time is used up.
    let half_time = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let (mut rows, mut older) = (Vec::new(), shown.before.parse().ok());
    loop {
        let from = older.map_or(AuditCursor::NEWEST, AuditCursor::Before);
        // A call that is refused after it has started, and any call of a tenant, stays in its own section.
        let query = AuditQuery { section: section.filter(|it| *it != AuditSection::Forbidden), from, limit: PAGE_MAX };
        let page = onceward_services::audit::read_page(services, query, deadline).await?;
        older = page.last().filter(|_| page.len() == PAGE_MAX as usize).map(|last| last.number);
        for entry in page.into_iter().filter(|entry| section != Some(AuditSection::Forbidden) || is_forbidden(entry)) {
            let mut row = EventRow::new(entry, &services.frontend);
            let customer = row.subjects().find_map(|subject| customer_of(&customers, subject));
            if customer.is_some() || row.contains(&words) {
                row.add_customer(customer.filter(|name| !name.is_empty()));
                rows.push(row);
            }
        }
        if older.is_none() || rows.len() > EVENTS_SHOWN || Instant::now() >= half_time {
            break;
        }
    }
    if rows.len() > EVENTS_SHOWN {
        rows.truncate(EVENTS_SHOWN);
        older = rows.last().map(EventRow::number);
    }
    let page = pages::audit::AuditPage { rows: &rows, section, text, older, lacks_customers };
    Ok(session.render_page(pages::AUDIT, page.content()))
}

fn is_forbidden(entry: &AuditEntry) -> bool {
    entry.event.status == Some(StatusCode::FORBIDDEN.as_u16()) || entry.section == AuditSection::Forbidden
}

/// Returns the names of the customers that a search means, by the id and by the uid of their applications, because an
/// event may have either. Also returns whether some may be missing. A session that may not see names finds a customer
/// only by a whole id or uid, and gets an empty name.
async fn find_customers(
    services: &Services,
    session: &ConsoleSession,
    text: &str,
    deadline: Instant,
) -> (BTreeMap<String, String>, bool) {
    let mut customers = BTreeMap::new();
    if text.is_empty() {
        return (customers, false);
    }
    let sees_names = session.has_permission(Permission::Webhooks) || session.has_permission(Permission::Support);
    // Leave time for the events, also while a shard with applications is unavailable.
    let until = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let by_name = async {
        if sees_names {
            applications::search(services, text, None, usize::MAX, until).await
        } else {
            Ok((Vec::new(), None))
        }
    };
    let (exact, by_name) = tokio::join!(applications::find(services, text, until), by_name);
    let is_incomplete = exact.is_err() || !matches!(by_name, Ok((_, None)));
    for found in by_name.unwrap_or_default().0.into_iter().chain(exact.ok().flatten()) {
        let name = if sees_names { found.spec.name.clone() } else { String::new() };
        customers.extend([(found.id.to_string(), name.clone()), (found.account(), name)]);
    }
    (customers, is_incomplete)
}

/// Returns the name of the customer whom an id, an account or a key like `cus_1:exports` belongs to.
fn customer_of<'c>(customers: &'c BTreeMap<String, String>, subject: &str) -> Option<&'c str> {
    let prefixes = subject.match_indices(':').map(|(at, _)| &subject[..at]);
    prefixes.chain([subject]).find_map(|it| customers.get(it)).map(String::as_str)
}
