//! Noisy-neighbour test. Whatever a hostile account does, a normal account gets correct responses, and is never refused
//! a shared resource.

use std::time::Duration;

use onceward_tests::neighbours::{Attack, HostileAccount, NormalAccount, OrderResults, cluster};

fn p99(mut took: Vec<Duration>) -> Duration {
    took.sort();
    took.get(took.len() * 99 / 100).copied().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_account_cannot_degrade_limits_keys_or_webhooks_of_another_account() {
    let length = Duration::from_secs(if onceward_tests::is_long() { 20 } else { 4 });
    let cluster = cluster().start().await;
    let normal = NormalAccount::set_up(&cluster).await;
    let hostile = HostileAccount::set_up(&cluster, &normal).await;
    let mut harmed = Vec::new();
    for worst in Attack::ALL {
        let (orders, did) = tokio::join!(normal.work(length), hostile.attack(worst, length));
        let arrivals = normal.arrivals(&orders).await;
        let missing = arrivals.iter().filter(|arrival| arrival.is_none()).count();
        let OrderResults { calls, .. } = &orders;
        println!(
            "{}: p99 of {} calls {:?}, of deliveries {:?}; the other one was answered {did:?}",
            worst.name(),
            calls.len(),
            p99(calls.iter().map(|call| call.took).collect()),
            p99(arrivals.into_iter().flatten().collect()),
        );
        let acted = did.keys().any(|status| match worst {
            Attack::DeniedChecks => *status == 429,
            Attack::EmptyFilters | Attack::HangingReceivers => *status == 200,
            Attack::HugeBodies => (400..500).contains(status),
            Attack::SlowEndpoints | Attack::CostlyEndpoints => *status == 202,
            Attack::WrongTokens => *status == 401,
            Attack::IdleSockets | Attack::SlowCallers => *status == 0,
        });
        if !acted {
            harmed.push(format!("{}: it did nothing: {did:?}", worst.name()));
        }
        let wrong: Vec<_> = orders.wrong().collect();
        if missing > 0 || !wrong.is_empty() {
            let first = &wrong[..wrong.len().min(3)];
            harmed.push(format!(
                "{}: {missing} messages missing, {} answers wrong: {first:#?}",
                worst.name(),
                wrong.len()
            ));
        }
    }
    assert!(hostile.slow_deliveries() > 0, "its slow endpoints were tried");
    assert!(harmed.is_empty(), "{}", harmed.join("\n"));
}
