//! Redis with a token bucket in Lua: in memory, or synced to disk at every write and with two replicas.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use onceward_tests::ports::free_port;
use rustix::process::Signal;

use super::{
    apps::AppMiddleware,
    process::{Process, WorkDir, find_program},
    resp::{PIPELINED, RESP, encode_command},
    running_system::{BATCH, Limit, RunningSystem},
};
use crate::{
    connection::{Connection, Protocol},
    keys::KEY_PLACEHOLDER,
    usage::ResourceMeter,
};

/// The Lua script for one check. A bucket is stored as the time in µs at which it will be full again, so a check is one
/// read, plus one write if it takes a token. `ARGV` has the refill interval of one token, and the burst. The script
/// returns whether the check was allowed, the tokens left, and the ms after which to retry. The key expires a second
/// after the bucket is full, so that a key in use isn't deleted and recreated.
const TOKEN_BUCKET: &str = "
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local interval, burst = tonumber(ARGV[1]), tonumber(ARGV[2])
local full_at = math.max(tonumber(redis.call('GET', KEYS[1]) or 0), now) + interval
local left = now + interval * burst - full_at
if left < 0 then return {0, 0, math.ceil(-left / 1000)} end
redis.call('SET', KEYS[1], full_at, 'PX', math.ceil((full_at - now) / 1000) + 1000)
return {1, math.floor(left / interval), 0}";

/// The Lua script that takes a token from each bucket in `KEYS`, or from none. `ARGV` has the refill interval and the
/// burst of each bucket.
const ALL_OR_NOTHING: &str = "
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local full_at, answer = {}, {1}
for n, key in ipairs(KEYS) do
  local interval, burst = tonumber(ARGV[2 * n - 1]), tonumber(ARGV[2 * n])
  full_at[n] = math.max(tonumber(redis.call('GET', key) or 0), now) + interval
  local left = now + interval * burst - full_at[n]
  if left < 0 then return {0, 0, math.ceil(-left / 1000)} end
  answer[n + 1] = math.floor(left / interval)
end
for n, key in ipairs(KEYS) do
  redis.call('SET', key, full_at[n], 'PX', math.ceil((full_at[n] - now) / 1000) + 1000)
end
return answer";

/// How long to wait for the replicas to sync with the empty primary.
const REPLICATED_MAX_MS: &str = "30000";

pub struct Redis {
    address: String,
    token_bucket: String,
    all_or_nothing: String,
    processes: Vec<Process>,
    _home: WorkDir,
}

pub fn find_redis_server() -> Option<PathBuf> {
    find_program("redis-server", &[])
}

pub fn install_hint_if_missing() -> Option<&'static str> {
    find_redis_server().is_none().then_some("sudo apt-get install redis-server (its service is not needed)")
}

pub async fn start_in_memory() -> anyhow::Result<Redis> {
    start(&["--save", "", "--appendonly", "no"], 0).await
}

pub async fn start_replicated() -> anyhow::Result<Redis> {
    start(&["--save", "", "--appendonly", "yes", "--appendfsync", "always"], 2).await
}

async fn start(options: &[&str], replicas: usize) -> anyhow::Result<Redis> {
    let program = find_redis_server().context("there is no redis-server")?;
    let home = WorkDir::new()?;
    let primary_port = free_port().to_string();
    let address = format!("127.0.0.1:{primary_port}");
    let mut processes = Vec::new();
    for number in 0..=replicas {
        let name = format!("redis-{number}");
        std::fs::create_dir(home.path(&name))?;
        let port = if number == 0 { primary_port.clone() } else { free_port().to_string() };
        let mut server = home.command(&program);
        server.args(["--bind", "127.0.0.1", "--port", &port, "--dir", &name]).args(options);
        if number > 0 {
            server.args(["--replicaof", "127.0.0.1", &primary_port]);
        }
        let mut process = home.start(&name, &mut server, Signal::TERM)?;
        process.wait_ready(&format!("127.0.0.1:{port}"), &RESP, &encode_command(&["PING"])).await?;
        processes.push(process);
    }
    let mut connection = Connection::open_with(&address, &RESP).await?;
    let in_time = connection.call(&encode_command(&["WAIT", &replicas.to_string(), REPLICATED_MAX_MS])).await?;
    let replicating = String::from_utf8_lossy(connection.response());
    ensure!(in_time == 200 && replicating == format!(":{replicas}\r\n"), "replicas did not follow: {replicating}");
    let token_bucket = load_script(&mut connection, TOKEN_BUCKET).await?;
    let all_or_nothing = load_script(&mut connection, ALL_OR_NOTHING).await?;
    Ok(Redis { address, token_bucket, all_or_nothing, processes, _home: home })
}

/// Loads a script, and returns the hash by which it is called.
async fn load_script(connection: &mut Connection, script: &str) -> anyhow::Result<String> {
    let loaded = connection.call(&encode_command(&["SCRIPT", "LOAD", script])).await?;
    let response = String::from_utf8_lossy(connection.response());
    ensure!(loaded == 200, "the script was refused: {response}");
    Ok(response.lines().nth(1).context("an answer without the name of the script")?.to_owned())
}

impl RunningSystem for Redis {
    fn addresses(&self) -> Vec<String> {
        vec![self.address.clone()]
    }

    fn meter(&self) -> ResourceMeter {
        ResourceMeter::for_processes(self.processes.iter().map(Process::pid))
    }

    fn protocol(&self) -> Protocol {
        RESP
    }

    fn build_check(&self, limit: &Limit) -> Vec<u8> {
        let (interval_us, burst) = (limit.refill_interval_us().to_string(), limit.burst.to_string());
        encode_command(&["EVALSHA", &self.token_bucket, "1", KEY_PLACEHOLDER, &interval_us, &burst])
    }

    fn build_two_limit_check(&self, limits: [&Limit; 2]) -> Option<Vec<u8>> {
        let keys = limits.map(|limit| format!("{}:{KEY_PLACEHOLDER}", limit.name));
        let numbers = limits.map(|limit| [limit.refill_interval_us().to_string(), limit.burst.to_string()]);
        let mut words = vec!["EVALSHA", &self.all_or_nothing, "2"];
        words.extend(keys.iter().chain(numbers.as_flattened()).map(String::as_str));
        Some(encode_command(&words))
    }

    fn build_check_batch(&self, limit: &Limit) -> Option<(Protocol, Vec<u8>)> {
        Some((PIPELINED, self.build_check(limit).repeat(BATCH)))
    }

    fn app_middleware(&self) -> Option<AppMiddleware> {
        Some(AppMiddleware::Redis)
    }
}
