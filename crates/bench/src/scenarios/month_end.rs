//! The `month-end` scenario: a quota period ends for all keys at once, and is then exported.

use std::time::{Duration, Instant};

use anyhow::ensure;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::{task::JoinSet, time::sleep};

use super::{command::run_and_measure, records::measure_light_check_load, report};
use crate::{
    keys::format_key,
    measurement::{WARM_UP, lazy_sleep},
    options::Options,
    systems::onceward::TargetCluster,
    usage::resident_mib,
};

const BATCH: u32 = 100;
const CALLS_AT_ONCE: usize = 8;
const TIME_FACTOR: u32 = 24;
/// How many of the last keys are polled to see that all periods are closed. A shard closes its keys in order, and this
/// many keys cover all shards.
const WATCHED_KEYS: u32 = 100;

pub async fn month_end(target: &TargetCluster, options: &Options) -> anyhow::Result<()> {
    let quotas = [("bench-tenth", options.buckets / 10), ("bench-whole", options.buckets)];
    report::print_heading("month-end", &format!("quotas with {} and {} keys", quotas[0].1, quotas[1].1));
    let policy = json!({"algorithm": "calendar", "rate": "100000/month", "keep_periods": 12, "timeout_ms": 2_000});
    for (name, _) in quotas {
        target.client.put_policy(name, &policy).await?;
    }
    let charge = async |(name, keys): (&str, u32)| {
        let (began, check) = (Instant::now(), |key| json!({"checks": [{"policy": name, "key": key}]}));
        post_in_batches(target, ("/v1/limits/batch", "requests"), keys, check).await?;
        report::print_result(&format!("charged {keys} keys in"), format!("{:.1} s", began.elapsed().as_secs_f64()));
        anyhow::Ok(began.elapsed())
    };
    // An anchor makes the periods end at a time that we choose. The time to charge the smaller quota predicts how long
    // the rest of the setup takes.
    let quiet = WARM_UP * 2 + options.measurement_duration();
    let rest = charge(quotas[0]).await? * TIME_FACTOR + quiet * 2;
    let end = Timestamp::from_second((Timestamp::now() + rest).as_second())?;
    let anchor = end.to_string();
    let left = || Duration::try_from(end.duration_since(Timestamp::now())).unwrap_or_default();
    for (name, keys) in quotas {
        let path = format!("/v1/policies/{name}/assignments");
        post_in_batches(target, (&path, "assignments"), keys, |key| json!({"key": key, "anchor": anchor})).await?;
    }
    charge(quotas[1]).await?;
    if left() < quiet {
        report::print_result("left out", "the keys were not charged before their periods ended");
        return Ok(());
    }
    sleep(left().saturating_sub(quiet)).await;

    let before = measure_light_check_load(target, options, lazy_sleep(options.measurement_duration())).await;
    report::print_resident_memory(resident_mib(target));
    sleep(left().saturating_sub(WARM_UP)).await;
    let during = measure_light_check_load(target, options, wait_until_period_closed(target, quotas[1])).await;
    report::print_result("closed in", format!("{:.1} s", during.1.elapsed.as_secs_f64()));
    report::print_resident_memory(resident_mib(target));
    let after = measure_light_check_load(target, options, lazy_sleep(options.measurement_duration())).await;
    for (when, (measured, spent)) in [("before", before), ("during", during), ("after", after)] {
        let per_s = measured.decision_count() as f64 / spent.elapsed.as_secs_f64();
        report::print_result(
            &format!("checks {when}"),
            format!("p99 {:.1} ms, {per_s:.0}/s, {}", measured.latency_ms_at(0.99), measured.status_summary()),
        );
    }

    let last_day = (end - Duration::from_secs(1)).strftime("%F").to_string();
    for (name, keys) in quotas {
        let export = ["limit", "export", name, "--period", &last_day, "--url", &target.apis[0].url];
        let printed = run_and_measure(&format!("export of {keys} keys"), &export).await;
        let closed = printed.lines().filter(|line| line.contains(",1,0,0,true")).count();
        report::print_result("its final counts of 1", closed);
    }
    report::print_resident_memory(resident_mib(target));
    Ok(())
}

/// Posts one JSON element for each key to `path`, in batches. `member` is the name of the array in the request body.
async fn post_in_batches(
    target: &TargetCluster,
    (path, member): (&str, &str),
    keys: u32,
    element: impl Fn(String) -> Value,
) -> anyhow::Result<()> {
    let mut calls = JoinSet::new();
    for first in (0..keys).step_by(BATCH as usize) {
        let body = json!({member: (first..keys.min(first + BATCH)).map(|number| element(format_key(number))).collect::<Value>()});
        let (api, path) = (target.apis[(first / BATCH) as usize % target.apis.len()].clone(), path.to_owned());
        calls.spawn(async move {
            let response = api.try_json("POST", &path, &body).await;
            ensure!(response.as_ref().is_ok_and(|response| response.status == 200), "{path}: {response:?}");
            Ok(())
        });
        if calls.len() >= CALLS_AT_ONCE {
            calls.join_next().await.expect("there are calls")??;
        }
    }
    calls.join_all().await.into_iter().collect()
}

async fn wait_until_period_closed(target: &TargetCluster, (name, keys): (&str, u32)) {
    for number in keys.saturating_sub(WATCHED_KEYS)..keys {
        let path = format!("/v1/limits/{name}/{}/periods", format_key(number));
        while !target.apis[0].try_get(&path).await.is_ok_and(|response| response.json()["data"][0]["final"] != false) {
            sleep(Duration::from_millis(200)).await;
        }
    }
}
