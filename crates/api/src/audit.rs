//! `GET /v1/audit`: exports the audit log as JSON lines, page by page.

use std::collections::BTreeMap;

use axum::{
    extract::{Query, State},
    http::header::CONTENT_TYPE,
    response::{IntoResponse, Response},
};
use onceward_core::audit::{AuditCursor, AuditEntry, AuditQuery, AuditSection, PAGE_MAX};
use onceward_http::{
    Routes,
    audit::AuditMode::Unaudited,
    auth::AccessRequirement::Unbound,
    call::Deadline,
    json::{DUPLICATE, Validator, truncate_for_error},
    openapi::NoQuorumResponse,
    problem::Problem,
    routes,
};
use onceward_services::{Services, audit::read_page, instant::Instant};
use onceward_settings::Permission;
use serde::Serialize;
use utoipa::ToSchema;

pub(crate) fn routes(services: &Services) -> Routes {
    routes! { services; export_audit_log => Unbound(Permission::Cluster), Unaudited; }
}

/// One line of the audit log.
#[derive(Serialize, ToSchema)]
#[schema(as = AuditEvent)]
struct EventBody<'e> {
    /// Later events have greater numbers. There are gaps.
    number: u64,
    /// By the called node's clock.
    #[schema(value_type = String, format = "date-time")]
    time: Instant,
    /// `cluster`, `services`, `tenants` or `forbidden`.
    section: &'static str,
    /// The name of the caller's API token. Null for a customer, or on nodes without API tokens.
    token: Option<&'e str>,
    /// The portal link that the customer used.
    link: Option<&'e str>,
    /// The account that the caller is bound to.
    account: Option<&'e str>,
    /// The caller's address, according to `http.trusted_proxies`.
    client: &'e str,
    method: &'e str,
    /// Percent-encoded, without the query.
    path: &'e str,
    /// Names that the path lacks, such as the id of an endpoint that was created.
    #[schema(value_type = BTreeMap<String, String>)]
    about: BTreeMap<&'e str, &'e str>,
    /// `started`, `done`, `refused`, `unavailable` or `unknown`.
    outcome: &'static str,
    /// The status of the response. Null with `started`.
    status: Option<u16>,
    /// The node that was called.
    node: u16,
    request_id: &'e str,
}

fn format_json_line(AuditEntry { number, section, event }: &AuditEntry) -> String {
    let body = EventBody {
        number: *number,
        time: Instant::from_wall_ms(event.wall_ms),
        section: section.as_str(),
        token: event.actor.token_name(),
        link: event.actor.link(),
        account: event.actor.account(),
        client: &event.client,
        method: &event.method,
        path: &event.path,
        about: event.about.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect(),
        outcome: event.outcome().as_str(),
        status: event.status,
        node: event.node.0,
        request_id: &event.request_id,
    };
    let mut line = String::new();
    // Escape all but printable ASCII. JSON allows characters that some readers treat as line breaks, or that control a
    // terminal.
    for unit in serde_json::to_string(&body).expect("strings and numbers are JSON").encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => line.push(byte.into()),
            _ => line.push_str(&format!("\\u{unit:04x}")),
        }
    }
    line + "\n"
}

fn parse_query(parameters: &[(String, String)]) -> Result<AuditQuery, Problem> {
    const _: () = assert!(PAGE_MAX == 250);
    let mut validator = Validator::default();
    let mut query = AuditQuery { section: None, from: AuditCursor::After(0), limit: PAGE_MAX };
    for (at, (name, value)) in parameters.iter().enumerate() {
        // `parse` would also accept a sign.
        let number = value.parse::<u64>().ok().filter(|_| !value.starts_with('+'));
        let mut must_be = |allowed| {
            validator
                .reject(truncate_for_error(name), format!("must be {allowed}, not {:?}", truncate_for_error(value)))
        };
        match (name.as_str(), number, AuditSection::parse(value)) {
            _ if parameters[..at].iter().any(|(earlier, _)| earlier == name) => {
                validator.reject(truncate_for_error(name), DUPLICATE)
            }
            ("after", Some(after), _) => query.from = AuditCursor::After(after),
            ("after", ..) => must_be("the number of an event"),
            ("limit", Some(limit @ 1..=250), _) => query.limit = limit as u32,
            ("limit", ..) => must_be("a whole number from 1 to 250"),
            ("section", _, Some(section)) => query.section = Some(section),
            ("section", ..) => must_be("cluster, services, tenants or forbidden"),
            _ => validator.reject(truncate_for_error(name), "is unknown; expected one of: after, limit, section"),
        }
    }
    validator.finish(Some(query))
}

/// Returns events of the audit log as JSON lines, the oldest first.
///
/// Pass the number of the last event as `after` to get the next page. An empty response marks the end.
#[utoipa::path(
    get, path = "/v1/audit", tag = "cluster",
    params(
        ("after" = Option<u64>, Query, description = "only events with greater numbers"),
        ("limit" = Option<u32>, Query, description = "1 to 250; default 250"),
        ("section" = Option<String>, Query, description = "only `cluster`, `services`, `tenants` or `forbidden`"),
    ),
    responses(
        (status = 200, description = "one event on each line", body = EventBody, content_type = "application/x-ndjson"),
        (status = 400, description = "invalid_request"),
        (status = 409, description = "conflict: the upgrade is not finished"),
        NoQuorumResponse,
    )
)]
async fn export_audit_log(
    State(services): State<Services>,
    Deadline(deadline): Deadline,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Result<Response, Problem> {
    let lines: String =
        read_page(&services, parse_query(&parameters)?, deadline).await?.iter().map(format_json_line).collect();
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], lines).into_response())
}
