//! The list of workloads. A workload sends the same requests and keys to every system.

use std::{cell::Cell, rc::Rc};

use clap::ValueEnum;

use crate::{
    generator::RequestGenerator,
    idempotency::{KeyPattern, NewRecords, RecordSettings, next_number},
    keys::{Xorshift, Zipf},
    measurement::RandomKeyRequests,
    options::Options,
    systems::{
        System,
        apps::Framework,
        running_system::{Limit, RunningSystem, SECOND_LIMIT, SMALL_LIMIT, TYPICAL_LIMIT, UNREACHABLE_LIMIT},
    },
};

const DENIED_KEYS: u32 = 100;
/// The number of checks needed to use up the limits of all [`DENIED_KEYS`].
const CHECKS_UNTIL_DENIED: u32 = DENIED_KEYS * SMALL_LIMIT.burst as u32;
/// The most draws when looking for a key on a given shard. With very few keys, the shard may have none.
const DRAWS_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Checks of a million keys at 100/min, a few of them often (Zipf)
    ManyKeys,
    /// Many keys, each sent to the node that leads its shard
    SentToLeader,
    /// Checks of a million keys at 100/min, drawn evenly: hardly one comes twice
    ColdKeys,
    /// Cold keys, drawn from ten million
    TenMillionKeys,
    /// Many keys, with two limits of the same key in each check: they are on one shard
    TwoLimits,
    /// Many keys, with two keys on different shards in each check
    TwoShards,
    /// Checks of one and the same key, which never reaches its limit
    OneKey,
    /// Checks of 100 keys that used up their limit
    AllDenied,
    /// Many keys, with 32 independent checks in each request: a batch, or a pipeline of Redis
    Batches,
    /// Batches of checks, each sent to the node that leads the shards of its keys
    BatchesToLeader,
    /// A new idempotency key begun and completed
    Pairs,
    /// Pairs, each sent to the node that leads its shard
    PairsToLeader,
    /// 32 new idempotency keys begun in one request and completed in another: batches, or statements of 32 rows
    PairBatches,
    /// Pair batches, each sent to the node that leads the shards of its accounts
    PairBatchesToLeader,
    /// Begins of completed idempotency keys, drawn evenly from 10 000 or from a tenth of --keys
    Replays,
    /// All connections begin the same idempotency key and wait for the one that got it, then the next key
    HotKey,
    /// Requests of 10 000 users to a FastAPI app that only limits them; with Redis, it uses slowapi
    Fastapi,
    /// The same with Express; with Redis, it uses express-rate-limit
    Express,
    /// The same with Flask; with Redis, it uses Flask-Limiter
    Flask,
    /// The same with Go's net/http, which has no library for Redis here
    Go,
    /// Requests with new idempotency keys to a FastAPI app that does nothing else
    FastapiKeys,
    /// The same with Express
    ExpressKeys,
}

/// The key range of one measurement, which no other measurement of the same system uses.
pub struct WorkloadKeys {
    pub first: u32,
    pub count: u32,
    pub run: RecordSettings,
    /// A counter shared by all connections, for workloads that number their operations.
    pub numbers: Rc<Cell<u32>>,
    /// The leader of each data shard if the workload sends requests straight to the leaders, and otherwise empty.
    /// Connections are assigned to these nodes round-robin.
    pub leaders: Vec<usize>,
}

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Workload::ManyKeys => "many keys",
            Workload::ColdKeys => "cold keys",
            Workload::SentToLeader => "sent to the leader",
            Workload::TenMillionKeys => "ten million keys",
            Workload::TwoLimits => "two limits of one key",
            Workload::TwoShards => "two limits on two shards",
            Workload::OneKey => "one key",
            Workload::AllDenied => "all denied",
            Workload::Pairs => "idempotency pairs",
            Workload::PairsToLeader => "pairs sent to the leader",
            Workload::PairBatches => "pairs in batches of 32",
            Workload::Batches => "checks in batches of 32",
            Workload::PairBatchesToLeader => "pairs in batches sent to the leader",
            Workload::BatchesToLeader => "checks in batches sent to the leader",
            Workload::Replays => "replays",
            Workload::HotKey => "one idempotency key for all",
            Workload::Fastapi => "FastAPI",
            Workload::Express => "Express",
            Workload::Flask => "Flask",
            Workload::Go => "Go",
            Workload::FastapiKeys => "keys in FastAPI",
            Workload::ExpressKeys => "keys in Express",
        }
    }

    /// Returns the framework of the app that gets the requests, or `None` if they go straight to the system.
    pub fn framework(self) -> Option<Framework> {
        match self {
            Workload::Fastapi | Workload::FastapiKeys => Some(Framework::Fastapi),
            Workload::Express | Workload::ExpressKeys => Some(Framework::Express),
            Workload::Flask => Some(Framework::Flask),
            Workload::Go => Some(Framework::Go),
            _ => None,
        }
    }

    /// For a workload that is sent to the leaders, returns the equivalent workload that is sent to any node.
    pub fn any_node_variant(self) -> Option<Workload> {
        match self {
            Workload::SentToLeader => Some(Workload::ManyKeys),
            Workload::PairsToLeader => Some(Workload::Pairs),
            Workload::BatchesToLeader => Some(Workload::Batches),
            Workload::PairBatchesToLeader => Some(Workload::PairBatches),
            _ => None,
        }
    }

    /// Returns how many keys the workload may use.
    pub fn key_count(self, options: &Options) -> u32 {
        match self {
            Workload::TenMillionKeys => 10_000_000,
            Workload::AllDenied => DENIED_KEYS,
            Workload::Replays => options.keys.map_or(10_000, |keys| (keys / 10).max(1)),
            Workload::Fastapi | Workload::Express | Workload::Flask | Workload::Go => options.keys.unwrap_or(10_000),
            _ => options.keys.unwrap_or(1_000_000),
        }
    }

    /// Returns whether `--compare` runs this workload on `system` when no workloads are named. Running all of them on
    /// all systems would take too long.
    pub fn is_default_for(self, system: System) -> bool {
        match self {
            Workload::TenMillionKeys
            | Workload::TwoLimits
            | Workload::TwoShards
            | Workload::Batches
            | Workload::BatchesToLeader => {
                system.is_default_onceward() || matches!(system, System::Redis | System::RedisReplicated)
            }
            Workload::SentToLeader | Workload::PairsToLeader | Workload::PairBatchesToLeader => {
                system != System::OncewardLogged
            }
            _ => true,
        }
    }

    /// Returns whether `status` is a valid response while this workload is measured.
    pub fn expects_status(self, status: u16) -> bool {
        match self {
            Workload::AllDenied => status == 429,
            Workload::OneKey
            | Workload::Pairs
            | Workload::PairsToLeader
            | Workload::PairBatches
            | Workload::PairBatchesToLeader
            | Workload::Replays
            | Workload::HotKey => {
                matches!(status, 200 | 201)
            }
            _ => matches!(status, 200 | 429),
        }
    }

    /// Returns whether the warm-up has sent enough requests for measuring to start.
    pub fn is_warmed_up(self, keys: &WorkloadKeys, connections: usize) -> bool {
        // Each connection may still have one of these checks in flight.
        self != Workload::AllDenied || keys.numbers.get() as usize > CHECKS_UNTIL_DENIED as usize + connections
    }

    /// Returns a request generator for each connection. Returns `None` if the system doesn't support the workload, or
    /// if the requests go to an app.
    pub fn requests(
        self,
        system: &dyn RunningSystem,
        keys: &WorkloadKeys,
        connections: usize,
    ) -> Option<Vec<Box<dyn RequestGenerator>>> {
        let (&WorkloadKeys { first, count, ref leaders, .. }, shards) = (keys, system.shards());
        let connection = |n: usize| {
            let seed = n as u64 + 1;
            let (mut draw, mut zipf) = (Xorshift::new(seed), Zipf::new(count, Xorshift::new(seed)));
            let mut many = move || first + zipf.next();
            let both = || system.build_two_limit_check([&TYPICAL_LIMIT, &SECOND_LIMIT]);
            let idempotency = |pattern| system.idempotency_requests(pattern, keys.run, keys.numbers.clone());
            // For each shard, whether this connection's node is its leader.
            let led: Vec<bool> = leaders.iter().map(|node| *node == leaders[n % leaders.len()]).collect();
            Some(match self {
                Workload::SentToLeader if !leaders.is_empty() => check_requests(system, &TYPICAL_LIMIT, move || {
                    draw_matching(&mut many, |key| led[shards.shard_of_key(&TYPICAL_LIMIT, key)])
                }),
                Workload::ManyKeys | Workload::SentToLeader => check_requests(system, &TYPICAL_LIMIT, many),
                Workload::ColdKeys | Workload::TenMillionKeys => {
                    check_requests(system, &TYPICAL_LIMIT, move || first + draw.next_below(count))
                }
                Workload::TwoLimits => random_key_requests(system, both()?, move |keys| keys.fill(many())),
                Workload::TwoShards => random_key_requests(system, both()?, move |keys| {
                    keys[0] = many();
                    let taken = shards.shard_of_key(&TYPICAL_LIMIT, keys[0]);
                    keys[1] = draw_matching(&mut many, |key| {
                        shards.count == 1 || shards.shard_of_key(&SECOND_LIMIT, key) != taken
                    });
                }),
                Workload::OneKey => check_requests(system, &UNREACHABLE_LIMIT, move || first),
                Workload::AllDenied => {
                    let used_up = keys.numbers.clone();
                    check_requests(system, &SMALL_LIMIT, move || first + next_denied_key(&used_up, &mut draw))
                }
                Workload::BatchesToLeader if !leaders.is_empty() => {
                    let (protocol, request) = system.build_check_batch(&TYPICAL_LIMIT)?;
                    let mut ours =
                        move || draw_matching(&mut many, |key| led[shards.shard_of_key(&TYPICAL_LIMIT, key)]);
                    Box::new(RandomKeyRequests::new(protocol, request, move |keys| keys.fill_with(&mut ours)))
                }
                Workload::Batches | Workload::BatchesToLeader => {
                    let (protocol, request) = system.build_check_batch(&TYPICAL_LIMIT)?;
                    Box::new(RandomKeyRequests::new(protocol, request, move |keys| keys.fill_with(&mut many)))
                }
                Workload::PairsToLeader if !leaders.is_empty() => {
                    let fits = |account: &str| led[shards.shard_of_account(account)];
                    NewRecords::of_accounts(keys.run, keys.numbers.clone(), fits).into_requests()
                }
                Workload::Pairs | Workload::PairsToLeader => idempotency(KeyPattern::New)?,
                Workload::PairBatches | Workload::PairBatchesToLeader => {
                    let fits = |account: &str| led.is_empty() || led[shards.shard_of_account(account)];
                    system.begin_complete_batches(NewRecords::of_accounts(keys.run, keys.numbers.clone(), fits))?
                }
                Workload::Replays => idempotency(KeyPattern::Completed { count, seed })?,
                Workload::HotKey => idempotency(KeyPattern::Shared)?,
                Workload::Fastapi
                | Workload::Express
                | Workload::Flask
                | Workload::Go
                | Workload::FastapiKeys
                | Workload::ExpressKeys => return None,
            })
        };
        (0..connections).map(connection).collect()
    }
}

fn check_requests(
    system: &dyn RunningSystem,
    limit: &Limit,
    mut key: impl FnMut() -> u32 + 'static,
) -> Box<dyn RequestGenerator> {
    random_key_requests(system, system.build_check(limit), move |keys| keys[0] = key())
}

fn random_key_requests(
    system: &dyn RunningSystem,
    request: Vec<u8>,
    draw: impl FnMut(&mut [u32]) + 'static,
) -> Box<dyn RequestGenerator> {
    Box::new(RandomKeyRequests::new(system.protocol(), request, draw))
}

/// Draws keys until one satisfies `fits`. After [`DRAWS_MAX`] tries, it returns any key.
fn draw_matching(mut draw: impl FnMut() -> u32, fits: impl Fn(u32) -> bool) -> u32 {
    std::iter::repeat_with(&mut draw).take(DRAWS_MAX).find(|key| fits(*key)).unwrap_or_else(draw)
}

/// Returns the next key: round-robin until every key's limit is used up, and then uniformly at random.
fn next_denied_key(used_up: &Rc<Cell<u32>>, draw: &mut Xorshift) -> u32 {
    match next_number(used_up) {
        first if first < CHECKS_UNTIL_DENIED => first % DENIED_KEYS,
        _ => draw.next_below(DENIED_KEYS),
    }
}

#[cfg(test)]
mod tests {
    use onceward_core::placement::Placement;

    use super::*;
    use crate::{
        connection::Protocol, idempotency::new_shared_counter, keys::KEY_PLACEHOLDER,
        systems::running_system::ShardMap, usage::ResourceMeter,
    };

    /// A fake system whose requests consist only of their keys.
    struct KeysOnlySystem(Placement);

    impl RunningSystem for KeysOnlySystem {
        fn addresses(&self) -> Vec<String> {
            Vec::new()
        }

        fn meter(&self) -> ResourceMeter {
            ResourceMeter::default()
        }

        fn protocol(&self) -> Protocol {
            Protocol::HTTP
        }

        fn build_check(&self, _limit: &Limit) -> Vec<u8> {
            KEY_PLACEHOLDER.into()
        }

        fn build_two_limit_check(&self, _limits: [&Limit; 2]) -> Option<Vec<u8>> {
            Some(format!("{KEY_PLACEHOLDER} {KEY_PLACEHOLDER}").into())
        }

        fn shards(&self) -> ShardMap {
            ShardMap { placement: self.0, count: 8 }
        }
    }

    #[test]
    fn each_workload_draws_keys_on_its_intended_shards() {
        let leaders = [1, 2, 3, 1, 2, 3, 1, 2];
        for placement in [Placement::Key, Placement::PolicyAndKey] {
            let sent = |workload: Workload| {
                let run = RecordSettings { id: 0, body_bytes: 0, accounts: 1, takes_raw: false };
                let keys = WorkloadKeys {
                    first: 1_000_000,
                    count: 1_000_000,
                    run,
                    numbers: new_shared_counter(),
                    leaders: leaders.to_vec(),
                };
                let mut requests = workload.requests(&KeysOnlySystem(placement), &keys, 3).unwrap();
                (0..100).map(|_| String::from_utf8(requests[2].next().to_vec()).unwrap()).collect::<Vec<_>>()
            };
            let shard = |limit: &Limit, key: &str| usize::from(placement.shard(limit.name, key, 8).0);
            for key in sent(Workload::SentToLeader) {
                assert_eq!(leaders[shard(&TYPICAL_LIMIT, &key) - 1], 3);
            }
            for keys in sent(Workload::TwoShards) {
                let (first, second) = keys.split_once(' ').unwrap();
                assert_ne!(shard(&TYPICAL_LIMIT, first), shard(&SECOND_LIMIT, second));
            }
            for keys in sent(Workload::TwoLimits) {
                let (first, second) = keys.split_once(' ').unwrap();
                assert_eq!(first, second);
            }
        }
    }

    #[test]
    fn pairs_to_leader_sends_new_keys_to_the_leader_of_their_account() {
        let (leaders, run) =
            (vec![1, 2, 3, 1, 2, 3, 1, 2], RecordSettings { id: 0, body_bytes: 0, accounts: 100, takes_raw: false });
        let keys = WorkloadKeys { first: 0, count: 0, run, numbers: new_shared_counter(), leaders: leaders.clone() };
        let (system, mut seen) = (KeysOnlySystem(Placement::Key), std::collections::BTreeSet::new());
        for (at, mut requests) in Workload::PairsToLeader.requests(&system, &keys, 8).unwrap().into_iter().enumerate() {
            for _ in 0..100 {
                let request = String::from_utf8(requests.next().to_vec()).unwrap();
                let begin: serde_json::Value = serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap();
                assert_eq!(leaders[system.shards().shard_of_account(begin["account"].as_str().unwrap())], leaders[at]);
                assert!(seen.insert(begin["key"].to_string()));
            }
        }
    }

    #[test]
    fn all_denied_workload_exhausts_every_key_before_drawing_at_random() {
        let (used_up, mut draw) = (new_shared_counter(), Xorshift::new(1));
        let mut taken = [0; DENIED_KEYS as usize];
        (0..CHECKS_UNTIL_DENIED).for_each(|_| taken[next_denied_key(&used_up, &mut draw) as usize] += 1);
        assert_eq!(taken, [SMALL_LIMIT.burst; DENIED_KEYS as usize]);
    }
}
