//! Reads and searches the audit log, the newest event first.

use std::sync::Arc;

use axum::extract::{Query, State};
use maud::Markup;
use onceward_core::audit::{AuditCursor, AuditEvent, AuditQuery, AuditSection, PAGE_MAX};
use onceward_http::call::Deadline;
use onceward_settings::Permission;
use percent_encoding::percent_decode_str;
use tokio::time::Instant;

use super::{
    Console, ConsoleQuery, applications,
    pages::{self, ErrorPage},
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
    let (app, text, section) = (&console.api, shown.q.trim(), AuditSection::parse(&shown.section));
    // An audit event may refer to an application by its id or by its uid, so search for both.
    let application = applications::find(app, text, deadline).await.ok().flatten();
    let names = application.into_iter().flat_map(|found| [found.id.to_string(), found.account()]);
    let texts = Vec::from_iter(names.chain([text.to_owned()]).map(|text| text.to_lowercase()));

    // Names have no index, so keep scanning until half of the time is used up.
    let half_time = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    let (mut entries, mut older) = (Vec::new(), shown.before.parse().ok());
    loop {
        let query =
            AuditQuery { section, from: older.map_or(AuditCursor::NEWEST, AuditCursor::Before), limit: PAGE_MAX };
        let page = onceward_api::audit::read_page(app, query, deadline).await?;
        older = page.last().filter(|_| page.len() == PAGE_MAX as usize).map(|last| last.number);
        entries.extend(page.into_iter().filter(|entry| event_matches_search(&entry.event, &texts)));
        if older.is_none() || entries.len() > EVENTS_SHOWN || Instant::now() >= half_time {
            break;
        }
    }
    if entries.len() > EVENTS_SHOWN {
        entries.truncate(EVENTS_SHOWN);
        older = entries.last().map(|last| last.number);
    }
    let page = pages::audit::AuditPage { entries: &entries, section, text, older, frontend: &app.frontend };
    Ok(session.render_page(pages::AUDIT, page.content()))
}

/// Returns whether the event's path, subjects or actor contain one of the lower-case `texts`.
fn event_matches_search(event: &AuditEvent, texts: &[String]) -> bool {
    let path = percent_decode_str(&event.path).decode_utf8_lossy();
    let names = event.about.iter().map(|(_, value)| value.as_str());
    let own = names.chain([&*path]).chain(event.actor.account()).chain(event.actor.token_name());
    own.map(str::to_lowercase).any(|own| texts.iter().any(|text| own.contains(text)))
}
