//! The scenario of plans, quotas and slots. Its kinds of checks take turns, and each is compared with a plain one.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    Options,
    connection::{Protocol, check_request},
    generator::Load,
    keys::{Draw, KEY_SLOT, key},
    measuring::{Drawn, SETTLE},
    report,
    target::Target,
    usage::resident_mib,
};

const TURN: Duration = Duration::from_secs(1);
const TURN_WARM_UP: Duration = Duration::from_millis(200);
const BATCH: u32 = 1_000;

pub async fn plans(target: &Target, options: &Options) -> anyhow::Result<()> {
    report::heading(
        "plans",
        &format!("{} assignments, {} keys, {} connections", options.buckets, options.keys, options.connections),
    );
    let policies = [
        ("plain", json!({"rate": "50/s"})),
        ("planned", json!({"rate": "5/s", "plans": {"pro": {"rate": "50/s"}}})),
        ("logged", json!({"rate": "50/s", "escrow": "off"})),
        ("monthly", json!({"algorithm": "calendar", "rate": "100000/month", "notify_at": [80, 100]})),
        ("slots", json!({"algorithm": "concurrency", "limit": 50})),
    ];
    for (name, mut policy) in policies {
        (policy["on_unavailable"], policy["timeout_ms"]) = (json!("deny"), json!(2_000));
        target.client.put_policy(&format!("bench-{name}"), &policy).await?;
    }
    assign(target, options).await?;

    let item = |policy: &str| json!({"policy": format!("bench-{policy}"), "key": KEY_SLOT});
    let named = json!({"policy": "bench-planned", "key": KEY_SLOT, "plan": "pro"});
    let ahead = [
        ("a rate without a plan", json!({"checks": [item("plain")]})),
        ("with an assigned plan", json!({"checks": [item("planned")]})),
        ("with a named plan", json!({"checks": [named]})),
    ];
    compare(target, options, &ahead).await;
    let all = [item("plain"), item("monthly"), item("slots")];
    let logged = [
        ("a logged check with an id", json!({"request_id": KEY_SLOT, "checks": [item("logged")]})),
        ("without an id", json!({"checks": [item("logged")]})),
        ("a rate, a quota and a slot", json!({"request_id": KEY_SLOT, "lease_ms": 1_000, "checks": all})),
    ];
    compare(target, options, &logged).await;
    Ok(())
}

async fn assign(target: &Target, options: &Options) -> anyhow::Result<()> {
    report::resident(resident_mib(target));
    let began = Instant::now();
    for first in (0..options.buckets).step_by(BATCH as usize) {
        let batch =
            (first..options.buckets.min(first + BATCH)).map(|number| json!({"key": key(number), "plan": "pro"}));
        let body = json!({"assignments": batch.collect::<Vec<_>>()});
        let answer = target.apis[0].try_json("POST", "/v1/policies/bench-planned/assignments", &body).await;
        anyhow::ensure!(answer.as_ref().is_ok_and(|answer| answer.status == 200), "an import has failed: {answer:?}");
    }
    report::line("imported in", format!("{:.1} s", began.elapsed().as_secs_f64()));
    sleep(SETTLE.min(began.elapsed())).await;
    report::resident(resident_mib(target));
    Ok(())
}

/// Reports the admissions a second of each kind of check, and their ratio to the first kind's.
async fn compare(target: &Target, options: &Options, kinds: &[(&str, Value)]) {
    let (mut admitted, mut turn) = (vec![0; kinds.len()], 0);
    for _ in 0..options.rounds {
        for ((_, body), admitted) in kinds.iter().zip(&mut admitted) {
            turn += 1;
            let load = Load::start(&target.addresses, options.connections, |n| {
                let (mut draw, keys) = (Draw::new(turn << 32 | n as u64), options.keys);
                let request = check_request(&body.to_string());
                // The id is the slot that follows its field's name.
                let text = String::from_utf8_lossy(&request);
                let id = text.find("request_id").map(|at| text[..at].matches(KEY_SLOT).count());
                Drawn::within(Protocol::HTTP, request, move |slots: &mut [u32]| {
                    slots.fill(draw.below(keys));
                    id.into_iter().for_each(|id| slots[id] = draw.below(u32::MAX));
                })
            });
            load.during(sleep(TURN_WARM_UP)).await;
            load.begin_measuring();
            load.during(sleep(TURN)).await;
            *admitted += load.stop().await.statuses.get(&200).copied().unwrap_or(0);
        }
    }
    for ((what, _), count) in kinds.iter().zip(&admitted) {
        let (per_s, ratio) = (count / u64::from(options.rounds.max(1)), *count as f64 / admitted[0].max(1) as f64);
        report::line(what, format!("{per_s}/s, {ratio:.2}"));
    }
}
