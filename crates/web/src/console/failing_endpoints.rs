//! Lists the endpoints that are currently failing, and those that are throttled.
//!
//! A node reports an endpoint as failing until one of its own attempts succeeds. Meanwhile the endpoint may be deleted,
//! get another URL, or succeed under a new leader. So the console checks each report against the endpoint's shard.

use std::{collections::HashSet, time::Duration};

use futures::future::join_all;
use onceward_core::webhooks::{
    AppId, AppRef, AppView, AttemptFilter, AttemptStatus, AttemptView, EndpointId, EndpointRef, EndpointView, ListPage,
    PageRequest, QualifiedInboxName, WebhookQuery,
};
use onceward_dispatch::{FailingEndpoint, SlowedEndpoint, recorded_url};
use onceward_http::problem::{Code, Problem};
use onceward_services::webhooks::confidential::decrypt_secret_path;
use onceward_services::{Services, webhooks::request::run_query};
use tokio::{sync::Mutex, time::Instant};

use super::{
    Console, nodes,
    pages::endpoint::{display_url, origin},
};
use crate::{portal::deliveries::DeliveryReader, slowed_endpoints};

/// The most failing endpoints that are listed.
const ROWS_MAX: usize = 100;
const SLOWED_ROWS_MAX: usize = 20;
/// The number of reports that are checked concurrently. The API's lists use the same readers, and must not wait for the
/// console.
const CHECK_CONCURRENCY: usize = 8;
/// The timeout for all checks together. A report that can't be checked in time is shown unverified.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(1);

/// The endpoints that have been failing for the longest time.
#[derive(Clone, Default)]
pub struct FailingEndpointList {
    pub rows: Vec<FailingEndpointRow>,
    pub has_more: bool,
}

#[derive(Clone)]
pub struct FailingEndpointRow {
    pub reported: FailingEndpoint,
    /// The part of the endpoint's URL that the console may show.
    pub address: String,
    /// The endpoint's account, or `None` if its shard didn't respond.
    pub account: Option<String>,
    pub is_disabled: bool,
    /// Whether later messages wait for an exhausted one.
    pub is_blocked: bool,
}

#[derive(Default)]
pub struct FailingEndpointCache(Mutex<CacheState>);

#[derive(Default)]
struct CacheState {
    /// The last list, and when it was built.
    last: Option<(Instant, FailingEndpointList)>,
    /// Reports that turned out to be outdated. They are not checked again.
    outdated: HashSet<ReportKey>,
}

/// Identifies a report: an endpoint, and the time of its last failure.
type ReportKey = (EndpointId, u64);

fn report_key(report: &FailingEndpoint) -> ReportKey {
    (report.endpoint, report.last_wall_ms)
}

pub async fn list(console: &Console) -> FailingEndpointList {
    let mut checked = console.failing.0.lock().await;
    if let Some((_, list)) = checked.last.as_ref().filter(|(at, _)| at.elapsed() < nodes::CACHE_TTL) {
        return list.clone();
    }
    let mut reports = nodes::query_failing_endpoints(console).await;
    checked.outdated = reports.iter().map(report_key).filter(|key| checked.outdated.contains(key)).collect();
    reports.retain(|report| !checked.outdated.contains(&report_key(report)));
    let (mut rows, deadline) = (Vec::new(), Instant::now() + CHECKS_TIMEOUT);
    for batch in reports.chunks(CHECK_CONCURRENCY) {
        let results = join_all(batch.iter().map(|report| recheck_report(&console.services, report, deadline))).await;
        for (report, answer) in batch.iter().zip(results) {
            match answer {
                Ok(Some(row)) => rows.push(row),
                Err(problem) if problem.code != Code::NotFound => {
                    let is_of_inbox = QualifiedInboxName::from_url(&report.url).is_some();
                    let address = if is_of_inbox { report.url.clone() } else { origin(&report.url) };
                    rows.push(FailingEndpointRow {
                        reported: report.clone(),
                        address,
                        account: None,
                        is_disabled: false,
                        is_blocked: false,
                    });
                }
                Ok(None) | Err(_) => drop(checked.outdated.insert(report_key(report))),
            }
        }
        if rows.len() > ROWS_MAX {
            break;
        }
    }
    let has_more = rows.len() > ROWS_MAX;
    rows.truncate(ROWS_MAX);
    let list = FailingEndpointList { rows, has_more };
    checked.last = Some((Instant::now(), list.clone()));
    list
}

/// Checks that a report is still valid. Returns `None` if the endpoint has a different URL or has succeeded since, unless
/// it is blocked. Returns a `not_found` error if it is deleted.
async fn recheck_report(
    services: &Services,
    report: &FailingEndpoint,
    deadline: Instant,
) -> Result<Option<FailingEndpointRow>, Problem> {
    let app = app_ref(report.app);
    let endpoint = EndpointRef::Id(report.endpoint);
    let query = WebhookQuery::Endpoint { app: app.clone(), endpoint: endpoint.clone() };
    let mut found: EndpointView = run_query(services, query, deadline).await?;
    decrypt_secret_path(services, &mut found.spec);
    // An attempt of an earlier release has the whole URL, or a chat's origin.
    let has_moved =
        ![recorded_url(&found.spec.url), found.spec.url.clone(), found.spec.public_url()].contains(&report.url);
    let page = PageRequest { cursor: None, backwards: false, descending: true, limit: 1 };
    let query = WebhookQuery::AttemptsOfEndpoint { app: app.clone(), endpoint, filter: AttemptFilter::default(), page };
    let last: ListPage<AttemptView> = run_query(services, query, deadline).await?;
    let has_recovered = last.items.first().is_some_and(|attempt| {
        attempt.status == AttemptStatus::Succeeded && attempt.response.started_wall_ms > report.last_wall_ms
    });
    let reader = DeliveryReader { services, owner: report.app, endpoint: &found, deadline };
    let is_blocked =
        report.app != AppId::OPERATIONAL && !reader.blocking_messages(last.items.first()).await?.is_empty();
    if (has_recovered || has_moved) && !is_blocked {
        return Ok(None);
    }
    let view: AppView = run_query(services, WebhookQuery::App { app }, deadline).await?;
    let (address, account) = (display_url(&found, true), Some(view.account()));
    Ok(Some(FailingEndpointRow {
        reported: report.clone(),
        address,
        account,
        is_disabled: found.spec.disabled,
        is_blocked,
    }))
}

pub struct ThrottledEndpointRow {
    pub slowed: SlowedEndpoint,
    pub address: String,
    /// The endpoint's account, or `None` for an operational endpoint.
    pub account: Option<String>,
}

/// Returns the first throttled endpoints, and how many more there are.
pub async fn throttled_endpoint_rows(services: &Services) -> (Vec<ThrottledEndpointRow>, usize) {
    let (all, deadline) =
        (slowed_endpoints::query_throttled_endpoints(services, None).await, Instant::now() + CHECKS_TIMEOUT);
    let row = async |slowed: &SlowedEndpoint| {
        let (app, endpoint) = (app_ref(slowed.endpoint.app), EndpointRef::Id(slowed.endpoint.endpoint));
        let mut found: EndpointView =
            run_query(services, WebhookQuery::Endpoint { app: app.clone(), endpoint }, deadline).await.ok()?;
        decrypt_secret_path(services, &mut found.spec);
        let account = match app {
            AppRef::Operational => None,
            app => Some(run_query::<AppView>(services, WebhookQuery::App { app }, deadline).await.ok()?.account()),
        };
        (!found.spec.disabled).then(|| ThrottledEndpointRow {
            slowed: *slowed,
            address: display_url(&found, true),
            account,
        })
    };
    let rows = join_all(all.values().take(SLOWED_ROWS_MAX).map(row)).await;
    (rows.into_iter().flatten().collect(), all.len().saturating_sub(SLOWED_ROWS_MAX))
}

fn app_ref(app: AppId) -> AppRef {
    if app == AppId::OPERATIONAL { AppRef::Operational } else { AppRef::Id(app) }
}
