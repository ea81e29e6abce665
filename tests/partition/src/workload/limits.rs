//! Checks of many buckets and of a hot one, with policies that are fast, slow, sliding, local or changing. There are
//! also checks over several shards, request ids that are repeated and refunded, and resets. All of them wait for their
//! log entries, so some buckets can be judged exactly; `ahead` has the others.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use onceward_checkers::history::{CallOutcome, ClientCall, Item, Mode, PolicyLimit, Reply};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::{set_up, spawn};
use crate::load::{Client, KeyRotation, Load};

const CLIENTS: u32 = 12;
/// How often a bucket that is judged exactly is used. With more uses, the search takes long.
const EXACT_USES: u64 = 40;
/// How many uses a new request id counts for on such a bucket, because it is used again later.
const ID_USES: u64 = 4;
/// How many changes a policy gets before the workload moves on to another one. If the outcome of a change is unknown,
/// its limit may be in force from then on. The more such changes there are, the fewer responses are certainly wrong.
const CHANGES: usize = 10;
const HOUR_US: u64 = 3_600_000_000;

fn policies() -> Vec<(&'static str, PolicyLimit)> {
    vec![
        ("fast", PolicyLimit::bucket(10, 1_000_000, 5)),
        // This refills so slowly that tokens that come back too early are noticed.
        ("hourly", PolicyLimit::bucket(20, HOUR_US, 20)),
        ("exact", PolicyLimit::bucket(1, HOUR_US, 24)),
        ("dry", PolicyLimit::bucket(1, HOUR_US, 1)),
        ("window-short", PolicyLimit::window(10, 1_000_000)),
        ("window-long", PolicyLimit::window(60, 20_000_000)),
        (CHANGING_WINDOW, PolicyLimit::window(20, 20_000_000)),
        ("local", PolicyLimit { on_unavailable: "local".to_owned(), ..PolicyLimit::bucket(10, 1_000_000, 10) }),
        ("changing-0", PolicyLimit::bucket(1, 1_000_000, 6)),
        ("ids", PolicyLimit::bucket(20, 60_000_000, 40)),
    ]
}

/// Returns the limits that a changing policy gets, one after the other. All admit far less than is requested, because
/// only empty buckets show whether a change fills them, or leaves the old limit in force.
fn changes() -> [PolicyLimit; 4] {
    [
        PolicyLimit::bucket(2, HOUR_US, 6),
        PolicyLimit::bucket(1, 2_000_000, 3),
        PolicyLimit::bucket(4, HOUR_US, 5),
        PolicyLimit::bucket(1, 1_000_000, 5),
    ]
}

/// A sliding window whose limit is raised and restored. Its counts must stay unchanged.
const CHANGING_WINDOW: &str = "window-changing";

fn window_changes() -> [PolicyLimit; 4] {
    [40, 20, 10, 20].map(|limit| PolicyLimit::window(limit, 20_000_000))
}

fn changing(number: usize) -> String {
    format!("changing-{number}")
}

/// What all clients of this workload share.
struct Shared {
    exact: KeyRotation,
    hourly: KeyRotation,
    held: KeyRotation,
    counted: KeyRotation,
    /// The number of the policy that is being changed.
    changing: AtomicUsize,
    /// Request ids that were used recently.
    ids: Mutex<VecDeque<UsedRequestId>>,
}

#[derive(Clone)]
struct UsedRequestId {
    policy: &'static str,
    key: String,
    cost: u64,
    request_id: String,
}

pub async fn start(load: &Arc<Load>, rate: f64, clients: &mut JoinSet<()>) {
    let mut first = load.client("limits", 10.0);
    for (policy, terms) in policies() {
        set_up(&mut first, ClientCall::PutPolicy { policy: policy.to_owned(), terms }).await;
    }
    let shared = Arc::new(Shared {
        exact: KeyRotation::new("e", 4, EXACT_USES),
        hourly: KeyRotation::new("h", 6, 400),
        held: KeyRotation::new("m", 3, 150),
        counted: KeyRotation::new("w", 3, 10),
        changing: AtomicUsize::default(),
        ids: Mutex::default(),
    });
    spawn(load, "limits", CLIENTS, rate, clients, |client| run_client(client, shared.clone()));
    clients.spawn(change(load.client("changes of policies", 0.25), shared));
}

async fn run_client(mut client: Client, shared: Arc<Shared>) {
    while client.next_step().await {
        match client.rng.below(100) {
            0..20 => check_single(&mut client, "fast", "hot").await,
            20..30 => {
                let key = format!("k-{}", client.rng.below(60));
                check_single(&mut client, "fast", &key).await;
            }
            30..48 => {
                let key = shared.exact.take(&mut client.rng, 1);
                check_single(&mut client, "exact", &key).await;
            }
            48..60 => hourly(&mut client, &shared).await,
            60..66 => {
                let key = format!("k-{}", client.rng.below(3));
                check_single(&mut client, "window-short", &key).await;
            }
            66..69 => {
                let key = format!("k-{}", client.rng.below(2));
                check_single(&mut client, "window-long", &key).await;
            }
            69..72 => {
                let key = shared.counted.take(&mut client.rng, 1);
                check_single(&mut client, CHANGING_WINDOW, &key).await;
            }
            72..75 => {
                let key = format!("k-{}", client.rng.below(4));
                check_single(&mut client, "local", &key).await;
            }
            75..80 => check_single(&mut client, &changing(shared.changing.load(Ordering::Relaxed)), "k").await,
            80..92 => check_several(&mut client, &shared).await,
            _ => with_id(&mut client, &shared).await,
        }
    }
}

fn item(policy: &str, key: &str, cost: u64) -> Item {
    Item { policy: policy.to_owned(), key: key.to_owned(), cost }
}

fn check(items: Vec<Item>, request_id: Option<String>) -> ClientCall {
    ClientCall::Check { items, mode: Mode::Enforce, request_id }
}

/// Checks one bucket, sometimes in the modes peek or shadow.
async fn check_single(client: &mut Client, policy: &str, key: &str) {
    let mode = match client.rng.below(20) {
        0 => Mode::Peek,
        1 if policy != "exact" => Mode::Shadow,
        _ => Mode::Enforce,
    };
    let cost = client.rng.between(1, 2);
    client.call(ClientCall::Check { items: vec![item(policy, key, cost)], mode, request_id: None }).await;
}

/// Checks long-lived buckets that are soon empty. A few are reset.
async fn hourly(client: &mut Client, shared: &Shared) {
    let key = shared.hourly.take(&mut client.rng, 1);
    if client.rng.chance(1) {
        client.call(ClientCall::Reset { policy: "hourly".to_owned(), key }).await;
    } else {
        check_single(client, "hourly", &key).await;
    }
}

/// Checks buckets on several shards at once. The empty `dry` bucket denies, so the holds on the others must be
/// released.
async fn check_several(client: &mut Client, shared: &Shared) {
    let held = shared.held.take(&mut client.rng, 1);
    let mut items = vec![item("hourly", &held, 1)];
    match client.rng.below(4) {
        0 => {}
        1 => items.push(item("fast", &format!("k-{}", client.rng.below(60)), 1)),
        _ => items.push(item("dry", &format!("k-{}", client.rng.below(5)), 1)),
    }
    if client.rng.chance(30) {
        items.push(item("fast", "hot", 1));
    }
    let request_id = client.rng.chance(25).then(|| client.unique("r"));
    let call = check(items, request_id.clone());
    if client.call(call.clone()).await == CallOutcome::Unknown && request_id.is_some() {
        // With its id, the check counts once on every shard.
        client.call(call).await;
    }
}

/// Checks with a new request id or one that was used before: with the same cost, with another one, or to refund it.
/// Half of them use buckets that are judged exactly, so that a cost that is taken or given back twice is noticed at
/// once.
async fn with_id(client: &mut Client, shared: &Shared) {
    const REMEMBERED: usize = 20;
    let known: Vec<UsedRequestId> = shared.ids.lock().iter().cloned().collect();
    let used = (!known.is_empty() && client.rng.chance(60)).then(|| client.rng.pick(&known).clone());
    let Some(UsedRequestId { policy, key, cost, request_id }) = used else {
        let (policy, key) = match client.rng.chance(50) {
            true => ("exact", shared.exact.take(&mut client.rng, ID_USES)),
            false => ("ids", format!("k-{}", client.rng.below(4))),
        };
        let used = UsedRequestId { policy, key, cost: client.rng.between(1, 3), request_id: client.unique("r") };
        let items = vec![item(policy, &used.key, used.cost)];
        let call = check(items, Some(used.request_id.clone()));
        let outcome = client.call(call.clone()).await;
        if outcome == CallOutcome::Unknown {
            // A client that doesn't know the outcome repeats the call with the same id.
            client.call(call).await;
        }
        let mut ids = shared.ids.lock();
        ids.push_back(used);
        if ids.len() > REMEMBERED {
            ids.pop_front();
        }
        return;
    };
    let call = match client.rng.below(10) {
        0..3 => {
            let refund = ClientCall::Refund {
                policy: policy.to_owned(),
                key: key.clone(),
                cost,
                request_id: request_id.clone(),
            };
            client.call(refund).await;
            // After a refund, the id takes tokens like a new one.
            check(vec![item(policy, &key, cost)], Some(request_id))
        }
        3 => check(vec![item(policy, &key, cost + 1)], Some(request_id)),
        _ => check(vec![item(policy, &key, cost)], Some(request_id)),
    };
    client.call(call).await;
}

/// Changes the limits of policies during the run, and reads the policies through other nodes.
async fn change(mut client: Client, shared: Arc<Shared>) {
    let both = changes().into_iter().cycle().zip(window_changes().into_iter().cycle());
    for (count, (terms, window)) in both.enumerate() {
        if !client.next_step().await {
            return;
        }
        client.call(ClientCall::PutPolicy { policy: CHANGING_WINDOW.to_owned(), terms: window }).await;
        let (number, policy) = (count / CHANGES, changing(count / CHANGES));
        let outcome = client.call(ClientCall::PutPolicy { policy: policy.clone(), terms }).await;
        if let CallOutcome::Answered { reply: Reply::Policy { .. } } = outcome {
            shared.changing.store(number, Ordering::Relaxed);
            client.call(ClientCall::GetPolicy { policy }).await;
        }
    }
}
