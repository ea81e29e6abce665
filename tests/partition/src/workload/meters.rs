//! The policies of the workloads `plans`, `quotas`, `reservations`, `slots` and `billing`, and what their clients have
//! in common.

use std::sync::Arc;

use onceward_checkers::history::{Allowance, Charge, ClientCall, Lease, Meter, MeterKind, Reply};

use super::set_up;
use crate::load::{Client, KeyRotation, Load};

/// The plan that every policy has besides its default.
pub(super) const PRO: &str = "pro";
/// How often an idempotent call is tried.
pub(super) const TRIES: u64 = 3;
const WINDOW: MeterKind = MeterKind::Window { window_us: 600_000_000 };
/// The lease durations. Some expire before they are settled, and all expire long before the final reads give up.
const LEASES_MS: [u64; 4] = [100, 300, 1_000, 3_000];

pub(super) fn meter(policy: &str) -> Meter {
    let new = |kind, default: (u64, u64), pro: (u64, u64)| {
        let allowance = |(limit, per_minute)| Allowance { limit, per_minute };
        let (default, plans) = (allowance(default), [(PRO.to_owned(), allowance(pro))].into());
        Meter { kind, default, plans, escrow: false, is_lenient: false, notify_at: Vec::new(), overage: None }
    };
    let quota = |limit| Meter { notify_at: vec![50, 100], ..new(MeterKind::Month, (limit, 0), (2 * limit, 0)) };
    match policy {
        "tier" => new(MeterKind::Bucket, (6, 6), (16, 30)),
        "tier-ahead" => Meter { escrow: true, ..new(MeterKind::Bucket, (8, 60), (24, 240)) },
        "tier-window" => Meter { escrow: true, ..new(WINDOW, (8, 0), (24, 0)) },
        "monthly" => quota(12),
        "monthly-lenient" => Meter { is_lenient: true, ..quota(12) },
        "budget" => quota(50),
        "billed" => Meter { overage: Some(15), ..new(MeterKind::Month, (10, 0), (30, 0)) },
        "budget-bucket" => Meter { plans: [].into(), ..new(MeterKind::Bucket, (50, 30), (0, 0)) },
        "budget-window" => new(WINDOW, (50, 0), (100, 0)),
        "slots" => new(MeterKind::Slots, (3, 0), (5, 0)),
        "slots-lenient" => Meter { is_lenient: true, ..new(MeterKind::Slots, (3, 0), (5, 0)) },
        _ => unreachable!("{policy} is no policy of these workloads"),
    }
}

/// Writes the policies of these checks, and waits until every shard has them.
pub(super) async fn create(load: &Arc<Load>, name: &str, checks: &[&[&str]]) {
    let mut client = load.client(name, 10.0);
    let mut policies = checks.concat();
    policies.sort_unstable();
    policies.dedup();
    let watches = policies.iter().any(|policy| !meter(policy).notify_at.is_empty() || meter(policy).overage.is_some());
    if watches {
        set_up(&mut client, ClientCall::WatchThresholds).await;
    }
    for policy in policies {
        let call = ClientCall::PutMeter { policy: policy.to_owned(), meter: meter(policy) };
        while set_up(&mut client, call.clone()).await == (Reply::Stored { pending: true }) {
            client.sleep_ms(20, 200).await;
        }
    }
    // Every shard has just served, so this reaches one that had no leader the first time.
    if watches {
        set_up(&mut client, ClientCall::WatchThresholds).await;
    }
}

/// Draws the items of one of these checks. Most have one key, and so one shard. The others usually span shards.
pub(super) fn charges(client: &mut Client, checks: &[&[&str]], keys: &KeyRotation) -> Vec<Charge> {
    let rng = &mut client.rng;
    let (policies, key, spans) = (*rng.pick(checks), keys.take(rng, 1), rng.chance(30));
    let charge = |(place, policy): (usize, &&str)| {
        let is_budget = policy.starts_with("budget");
        Charge {
            policy: (*policy).to_owned(),
            key: if spans && place > 0 { keys.take(rng, 1) } else { key.clone() },
            cost: rng.between(1, if is_budget { 12 } else { 2 }),
            plan: rng.chance(5).then(|| PRO.to_owned()),
            reserve: is_budget || policy.starts_with("slots"),
        }
    };
    let mut charges: Vec<Charge> = policies.iter().enumerate().map(charge).collect();
    charges.iter_mut().filter(|it| meter(&it.policy).plans.is_empty()).for_each(|it| it.plan = None);
    charges
}

/// Gives the key of an item a plan, or takes it away.
pub(super) async fn assign(client: &mut Client, Charge { policy, key, .. }: Charge) {
    let plan = meter(&policy).plans.into_keys().next().filter(|_| client.rng.chance(60));
    client.call(ClientCall::Assign { policy, key, plan }).await;
}

pub(super) async fn read_usage(client: &mut Client, Charge { policy, key, .. }: Charge) {
    client.call(ClientCall::GetUsage { policy, key }).await;
}

/// Runs a client that mostly makes calls under leases, and sometimes changes a plan or reads a usage.
pub(super) async fn lease(mut client: Client, checks: &[&[&str]], keys: Arc<KeyRotation>) {
    while client.next_step().await {
        let mut items = charges(&mut client, checks, &keys);
        match client.rng.below(20) {
            0 => assign(&mut client, items.remove(0)).await,
            1 | 2 => read_usage(&mut client, items.remove(0)).await,
            _ => call_under_lease(&mut client, items).await,
        }
    }
}

/// Reserves, works for a while, and settles. A caller may extend its lease, be late, repeat itself, or die.
async fn call_under_lease(client: &mut Client, items: Vec<Charge>) {
    let (request_id, lease_ms) = (client.unique("r"), *client.rng.pick(&LEASES_MS));
    let check =
        ClientCall::Spend { items: items.clone(), request_id: Some(request_id.clone()), lease_ms: Some(lease_ms) };
    if let Some(Reply::Counted { allowed: false, .. }) = client.call_with_retries(check.clone(), TRIES).await {
        return;
    }
    let leased = || items.iter().filter(|item| item.reserve);
    let lease = |item: &Charge, cost| Lease { policy: item.policy.clone(), key: item.key.clone(), cost };
    if client.rng.chance(25) && client.sleep_ms(0, 300).await {
        let (items, lease_ms) = (leased().map(|item| lease(item, None)).collect(), *client.rng.pick(&LEASES_MS));
        client.call(ClientCall::ExtendLeases { items, request_id: request_id.clone(), lease_ms }).await;
    }
    let work_ms_max = if client.rng.chance(25) { 2_000 } else { 400 };
    if !client.sleep_ms(0, work_ms_max).await || client.rng.chance(10) {
        return;
    }
    let settle = |client: &mut Client| {
        let cost = |item| lease(item, Some(client.rng.between(0, 2 * item.cost)).filter(|cost| *cost != item.cost));
        ClientCall::Settle { items: leased().map(cost).collect(), request_id: request_id.clone() }
    };
    let settlement = settle(client);
    client.call_with_retries(settlement.clone(), TRIES).await;
    let again = match client.rng.below(20) {
        0..3 => settlement,
        3 => settle(client),
        4 => check,
        _ => return,
    };
    client.call(again).await;
}
