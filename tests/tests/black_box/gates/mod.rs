//! Tests of gates on real clusters, with a file for each topic. Most topics list their cases in a function `cases`, and
//! one test runs them all on one cluster. [`site`], [`upstream`] and [`wire`] have the helpers for those cases.

mod accounts;
mod bills;
mod callers;
mod calls;
mod contract;
mod cors;
mod errors;
mod fingerprints;
mod framing;
mod guide;
mod hazards;
mod headers;
mod identify;
mod jwks;
mod leases;
mod links;
mod paid;
mod plans;
mod proxies;
mod readings;
mod reports;
mod routes;
mod site;
mod slow_callers;
mod streams;
mod timeouts;
mod tokens;
pub mod upstream;
mod upstreams;
mod usage;
mod warnings;
pub mod wire;

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::{FutureExt, StreamExt, stream};
use onceward_tests::cluster::{Builder, Cluster};
use site::{Case, GateCluster};

const WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of cases that run concurrently. Several cases wait for a timeout, and the others run meanwhile.
const CASES_AT_ONCE: usize = 10;

fn cluster() -> Builder {
    Cluster::builder().data_shards(3).with_gates().set("webhooks.allow_private", vec!["127.0.0.0/8"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gates_work_with_ordinary_clients_and_upstreams() {
    require!("openssl");
    let site = GateCluster::start(cluster()).await;
    // The topics that wait longest come first.
    let topics = [
        jwks::cases,
        timeouts::cases,
        errors::cases,
        streams::cases,
        contract::cases,
        cors::cases,
        fingerprints::cases,
        framing::cases,
        headers::cases,
        reports::cases,
        routes::cases,
        tokens::cases,
        upstreams::cases,
    ];
    run_cases(&site, &topics).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alternative_request_interpretations_never_harm_an_ordinary_request() {
    run_cases(&GateCluster::start(cluster()).await, &[readings::cases]).await;
}

async fn run_cases(site: &GateCluster, topics: &[fn(&GateCluster) -> Vec<Case<'_>>]) {
    let cases = stream::iter(topics.iter().flat_map(|cases| cases(site)));
    let outcomes = cases.map(async |(name, case)| AssertUnwindSafe(case).catch_unwind().await.map_err(|_| name));
    let outcomes: Vec<_> = outcomes.buffer_unordered(CASES_AT_ONCE).collect().await;
    let failed: Vec<&str> = outcomes.into_iter().filter_map(Result::err).collect();
    assert!(failed.is_empty(), "these cases have panicked above: {failed:#?}");
}
