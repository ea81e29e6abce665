//! PostgreSQL as it is commonly used for rate limits and idempotency keys: a row for each bucket and each key, and one
//! statement per request. It runs alone, or with two standbys. Then a commit must be on one standby's disk before it
//! returns, which is two of three as in Onceward.

use std::{cell::Cell, path::PathBuf, process::Command, rc::Rc};

use anyhow::{Context, ensure};
use onceward_tests::ports::free_port;
use rustix::process::Signal;

use super::{
    postgres_protocol::{encode_execute, encode_query, protocol},
    process::{Process, WorkDir, find_program},
    running_system::{BATCH, Limit, RunningSystem, SMALL_LIMIT, TYPICAL_LIMIT, UNREACHABLE_LIMIT},
};
use crate::{
    connection::{Connection, Protocol},
    generator::RequestGenerator,
    idempotency::{KeyPattern, NewRecords, Record, RecordSettings, next_number},
    keys::KEY_PLACEHOLDER,
    usage::ResourceMeter,
};

/// The schema. The low fill factor leaves free space on each page, so that an update needn't touch the index.
const TABLES: &str = "
CREATE TABLE buckets (key text PRIMARY KEY, full_at timestamptz NOT NULL) WITH (fillfactor = 50);
CREATE TABLE records (account text, key text, fingerprint text NOT NULL, token bigint NOT NULL, lease_until timestamptz
    NOT NULL, response text, completed_at timestamptz, created_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (account, key)) WITH (fillfactor = 50);
CREATE INDEX for_expiry ON records (created_at);";

/// Begins a key. It returns a row if the caller has acquired the key.
const BEGIN: &str = "
INSERT INTO records AS r (account, key, fingerprint, token, lease_until) VALUES ($1, $2, $3, 1, now() + '30 s')
ON CONFLICT (account, key) DO UPDATE SET token = r.token + 1, lease_until = excluded.lease_until
    WHERE r.completed_at IS NULL AND r.lease_until < now() AND r.fingerprint = excluded.fingerprint
RETURNING token";
const COMPLETE: &str = "
UPDATE records SET response = $4, completed_at = now()
WHERE account = $1 AND key = $2 AND token = $3 AND completed_at IS NULL";

/// Like [`BEGIN`], but for many keys. Each parameter has one value per line.
const BEGIN_MANY: &str = "
INSERT INTO records AS r (account, key, fingerprint, token, lease_until) SELECT *, 1, now() + '30 s'
FROM unnest(string_to_array($1, E'\\n'), string_to_array($2, E'\\n'), string_to_array($3, E'\\n'))
ON CONFLICT (account, key) DO UPDATE SET token = r.token + 1, lease_until = excluded.lease_until
    WHERE r.completed_at IS NULL AND r.lease_until < now() AND r.fingerprint = excluded.fingerprint
RETURNING account, key, token";
const COMPLETE_MANY: &str = "
UPDATE records AS r SET response = given.response, completed_at = now()
FROM unnest(string_to_array($1, E'\\n'), string_to_array($2, E'\\n'), string_to_array($3, E'\\n'))
    AS given (account, key, response)
WHERE r.account = given.account AND r.key = given.key AND token = 1 AND completed_at IS NULL";

/// Returns a statement that takes a token and returns a row, or returns no row if the check is denied. A bucket is
/// stored as the time at which it will be full again. A check that the initial read denies writes and locks nothing.
fn token_bucket_sql(limit: &Limit) -> String {
    let interval = format!("interval '{} us'", limit.refill_interval_us());
    let enough = format!("full_at <= now() + {interval} * {}", limit.burst - 1);
    format!(
        "INSERT INTO buckets AS b (key, full_at)
        SELECT $1, now() + {interval} WHERE NOT EXISTS (SELECT FROM buckets WHERE key = $1 AND NOT {enough})
        ON CONFLICT (key) DO UPDATE SET full_at = greatest(b.full_at, now()) + {interval} WHERE b.{enough}
        RETURNING full_at"
    )
}

pub struct Postgres {
    address: String,
    processes: Vec<Process>,
    _home: WorkDir,
}

pub fn find_postgres_program(name: &str) -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut versions: Vec<PathBuf> = versions.map(|version| version.path()).collect();
    versions.sort_by_key(|path| path.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok()));
    let newest_first: Vec<PathBuf> = versions.iter().rev().map(|path| path.join("bin")).collect();
    find_program(name, &newest_first)
}

pub fn install_hint_if_missing() -> Option<&'static str> {
    let all = ["initdb", "postgres", "pg_basebackup"].into_iter().all(|name| find_postgres_program(name).is_some());
    (!all).then_some("sudo apt-get install postgresql (its service is not needed)")
}

pub async fn start_standalone() -> anyhow::Result<Postgres> {
    start(0).await
}

pub async fn start_replicated() -> anyhow::Result<Postgres> {
    start(2).await
}

async fn start(standbys: usize) -> anyhow::Result<Postgres> {
    let find = |name| find_postgres_program(name).with_context(|| format!("there is no {name}"));
    let home = WorkDir::for_user("postgres")?;
    let port = free_port().to_string();
    let address = format!("127.0.0.1:{port}");
    let mut init = home.command(&find("initdb")?);
    home.run(init.args(["--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C", "--pgdata=primary"]))?;
    let mut primary = server_command(&home, &find("postgres")?, "primary", &port);
    if standbys > 0 {
        primary.args(["-c", "synchronous_standby_names=ANY 1 (*)"]);
    }
    let mut primary = home.start("primary", &mut primary, Signal::QUIT)?;
    let plain = protocol(&[]);
    primary.wait_ready(&address, &plain, &encode_query("SELECT 1")).await?;
    let mut processes = vec![primary];
    for number in 1..=standbys {
        let name = format!("standby-{number}");
        let mut copy = home.command(&find("pg_basebackup")?);
        copy.args(["--host=127.0.0.1", "--port", &port, "--username=postgres", "--checkpoint=fast"]);
        home.run(copy.args(["--write-recovery-conf", "--pgdata", &name]))?;
        let standby_port = free_port().to_string();
        let mut standby =
            home.start(&name, &mut server_command(&home, &find("postgres")?, &name, &standby_port), Signal::QUIT)?;
        standby.wait_ready(&format!("127.0.0.1:{standby_port}"), &plain, &encode_query("SELECT 1")).await?;
        processes.push(standby);
    }
    let following = format!("SELECT FROM pg_stat_replication WHERE state = 'streaming' HAVING count(*) = {standbys}");
    processes[0].wait_ready(&address, &plain, &encode_query(&following)).await?;
    let made = Connection::open_with(&address, &plain).await?.call(&encode_query(TABLES)).await?;
    ensure!(made == 200, "the tables could not be made");
    Ok(Postgres { address, processes, _home: home })
}

/// Builds the server command. Its settings allow enough connections, cache a million rows, avoid checkpoints during a
/// measurement, and use the faster compression.
fn server_command(home: &WorkDir, program: &std::path::Path, data: &str, port: &str) -> Command {
    let mut server = home.command(program);
    server.args(["-D", data, "-p", port, "-h", "127.0.0.1", "-k", ""]);
    for setting in [
        "max_connections=1000",
        "shared_buffers=512MB",
        "max_wal_size=8GB",
        "checkpoint_timeout=1h",
        "default_toast_compression=lz4",
    ] {
        server.args(["-c", setting]);
    }
    server
}

impl RunningSystem for Postgres {
    fn addresses(&self) -> Vec<String> {
        vec![self.address.clone()]
    }

    fn meter(&self) -> ResourceMeter {
        ResourceMeter::for_processes(self.processes.iter().map(Process::pid))
    }

    fn protocol(&self) -> Protocol {
        let [usual, ample, scarce] = [&TYPICAL_LIMIT, &UNREACHABLE_LIMIT, &SMALL_LIMIT].map(token_bucket_sql);
        protocol(&[(TYPICAL_LIMIT.name, &usual), (UNREACHABLE_LIMIT.name, &ample), (SMALL_LIMIT.name, &scarce)])
    }

    fn build_check(&self, limit: &Limit) -> Vec<u8> {
        encode_execute(limit.name, &[KEY_PLACEHOLDER])
    }

    fn idempotency_requests(
        &self,
        pattern: KeyPattern,
        run: RecordSettings,
        numbers: Rc<Cell<u32>>,
    ) -> Option<Box<dyn RequestGenerator>> {
        match pattern {
            KeyPattern::New => {
                Some(Box::new(BeginCompleteStatements { run, numbers, number: 0, begun: false, request: Vec::new() }))
            }
            KeyPattern::Expiring { .. } | KeyPattern::Completed { .. } | KeyPattern::Shared => None,
        }
    }

    fn begin_complete_batches(&self, new_records: NewRecords) -> Option<Box<dyn RequestGenerator>> {
        Some(Box::new(BeginCompleteBatches { new_records, records: Vec::new(), begun: false, request: Vec::new() }))
    }
}

/// A request generator that begins a key, completes it, and moves on to the next key.
struct BeginCompleteStatements {
    run: RecordSettings,
    numbers: Rc<Cell<u32>>,
    number: u32,
    begun: bool,
    request: Vec<u8>,
}

impl RequestGenerator for BeginCompleteStatements {
    fn protocol(&self) -> Protocol {
        protocol(&[("begin", BEGIN), ("complete", COMPLETE)])
    }

    fn next(&mut self) -> &[u8] {
        if !self.begun {
            self.number = next_number(&self.numbers);
        }
        let record = Record::new(self.run, self.number);
        let (account, key) = (&record.account, &record.key);
        self.request = match self.begun {
            false => encode_execute("begin", &[account, key, &record.fingerprint()]),
            // The first attempt of a key has token 1.
            true => encode_execute("complete", &[account, key, "1", &record.response()]),
        };
        &self.request
    }

    fn on_response(&mut self, status: u16, _answer: &[u8]) -> bool {
        self.begun = !self.begun && status == 200;
        !self.begun
    }
}

struct BeginCompleteBatches {
    new_records: NewRecords,
    records: Vec<Record>,
    begun: bool,
    request: Vec<u8>,
}

impl RequestGenerator for BeginCompleteBatches {
    fn protocol(&self) -> Protocol {
        // The query plan is made while the table is empty, and must still use the index when the table has grown.
        let mut protocol = protocol(&[("begin", BEGIN_MANY), ("complete", COMPLETE_MANY)]);
        protocol
            .greeting
            .push(encode_query("SET enable_seqscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off"));
        Protocol { statuses: |status, _, statuses| statuses.resize(BATCH, status), ..protocol }
    }

    fn next(&mut self) -> &[u8] {
        if !self.begun {
            self.records = self.new_records.take(BATCH);
        }
        let lines = |value: fn(&Record) -> String| Vec::from_iter(self.records.iter().map(value)).join("\n");
        let (accounts, keys) = (lines(|it| it.account.clone()), lines(|it| it.key.clone()));
        self.request = match self.begun {
            false => encode_execute("begin", &[&accounts, &keys, &lines(Record::fingerprint)]),
            true => encode_execute("complete", &[&accounts, &keys, &lines(Record::response)]),
        };
        &self.request
    }

    fn on_response(&mut self, status: u16, _answer: &[u8]) -> bool {
        self.begun = !self.begun && status == 200;
        !self.begun
    }
}
