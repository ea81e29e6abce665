//! Runs the sample apps in `crates/bench/apps`. They only rate-limit each user or store each response, so they show
//! what such middleware costs an application.
//!
//! Each app is one worker process. It is configured by the environment variables `LIMITER` (`onceward`, `keys`, `redis`
//! or `none`), `ADDRESSES` (the limiter's, separated by commas) and `RATE`.

use std::{cell::OnceCell, path::Path, process::Command, rc::Rc};

use anyhow::{Context, bail, ensure};
use onceward_tests::ports::free_port;
use rustix::process::Signal;

use super::process::{Process, WorkDir};
use crate::{
    connection::{Protocol, header},
    generator::{LoadStats, RequestGenerator},
    idempotency::{ACCOUNTS, next_number},
    keys::{KEY_PLACEHOLDER, Xorshift},
    measurement::RandomKeyRequests,
    workloads::WorkloadKeys,
};

pub const APPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/apps");
const PYTHON_CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src");
/// A rate that no user reaches. The Express app assumes that the period is a minute.
const RATE: &str = "1000000/minute";

#[derive(Clone, Copy, PartialEq)]
pub enum Framework {
    Fastapi,
    Express,
    Flask,
    Go,
}

#[derive(Clone, Copy, PartialEq)]
pub enum AppMiddleware {
    /// Onceward's rate-limit middleware from this checkout, with its default options.
    Onceward,
    /// Onceward's idempotency middleware.
    Keys,
    /// The framework's [usual library](Framework::usual_library).
    Redis,
    None,
}

impl Framework {
    pub fn baseline_limiter_name(self) -> Option<&'static str> {
        match self {
            Framework::Fastapi => Some("slowapi on Redis"),
            Framework::Express => Some("express-rate-limit on Redis"),
            Framework::Flask => Some("Flask-Limiter on Redis"),
            Framework::Go => None,
        }
    }

    fn server_command(self, home: &WorkDir, port: &str) -> anyhow::Result<Command> {
        let python = || {
            let mut python = home.command(Path::new(&dependencies_path("python")?));
            python.env("PYTHONPATH", format!("{APPS}:{PYTHON_CLIENT}")).args(["-B", "-m"]);
            anyhow::Ok(python)
        };
        let mut server;
        match self {
            Framework::Fastapi => {
                // uvicorn uses uvloop and httptools automatically, because they are installed.
                server = python()?;
                server.args(["uvicorn", "fastapi_app:app", "--host", "127.0.0.1", "--port", port]);
                server.args(["--workers", "1", "--no-access-log"]);
            }
            Framework::Flask => {
                // Without threads, gunicorn would close each connection after one request.
                server = python()?;
                server.args(["gunicorn", "flask_app:app", "--bind", &format!("127.0.0.1:{port}")]);
                server.args(["--workers", "1", "--threads", "8", "--no-control-socket"]);
            }
            Framework::Express => {
                server = home.command(Path::new("node"));
                server.env("NODE_ENV", "production");
                server.args([&format!("{APPS}/express_app.mjs"), port, &dependencies_path("javascript")?]);
            }
            Framework::Go => {
                let go = std::env::var_os("ONCEWARD_GO").context("the app needs Go: run `scripts/setup bench`")?;
                let mut build = Command::new(go);
                build
                    .args(["build", "-buildvcs=false", "-o"])
                    .arg(home.path("server"))
                    .current_dir(format!("{APPS}/go"));
                ensure!(build.status()?.success(), "the app in Go can't be built");
                server = home.command(&home.path("server"));
                server.arg(port);
            }
        }
        Ok(server)
    }
}

/// Returns the Python interpreter that has the apps' packages, or the directory that has their `node_modules`.
pub fn dependencies_path(language: &str) -> anyhow::Result<String> {
    let variable = format!("ONCEWARD_BENCH_{}", language.to_uppercase());
    let path = std::env::var(&variable)
        .with_context(|| format!("the apps need {variable}, which scripts/bench sets after `scripts/setup bench`"))?;
    Ok(std::path::absolute(path)?.display().to_string())
}

/// A running sample app, which is stopped when dropped.
pub struct SampleApp {
    pub framework: Framework,
    pub address: String,
    pub limiter: AppMiddleware,
    /// The first unexpected response, including during the warm-up.
    wrong: Rc<OnceCell<String>>,
    process: Process,
    _home: WorkDir,
}

impl SampleApp {
    pub async fn start(
        framework: Framework,
        limiter: AppMiddleware,
        addresses: &[String],
    ) -> anyhow::Result<SampleApp> {
        let (home, port) = (WorkDir::new()?, free_port().to_string());
        let name = match limiter {
            AppMiddleware::Onceward => "onceward",
            AppMiddleware::Keys => "keys",
            AppMiddleware::Redis => "redis",
            AppMiddleware::None => "none",
        };
        let mut server = framework.server_command(&home, &port)?;
        server.env("LIMITER", name).env("ADDRESSES", addresses.join(",")).env("RATE", RATE);
        let (address, mut process) = (format!("127.0.0.1:{port}"), home.start("app", &mut server, Signal::TERM)?);
        process.wait_ready(&address, &Protocol::HTTP, &request()).await?;
        Ok(SampleApp { framework, address, limiter, wrong: Rc::default(), process, _home: home })
    }

    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns a generator for each connection, which sends requests of uniformly random users.
    pub fn requests(&self, keys: &WorkloadKeys, connections: usize) -> Vec<Box<dyn RequestGenerator>> {
        let (first, count) = (keys.first, keys.count);
        let connection = |mut draw: Xorshift| -> Box<dyn RequestGenerator> {
            let users = RandomKeyRequests::new(Protocol::HTTP, request(), move |users| {
                users[0] = first + draw.next_below(count)
            });
            Box::new(ValidatedRequests { requests: users, limiter: self.limiter, wrong: self.wrong.clone() })
        };
        (1..=connections as u64).map(Xorshift::new).map(connection).collect()
    }

    /// Returns a generator for each connection, which sends requests with new idempotency keys for a thousand users in
    /// turn.
    pub fn requests_with_keys(&self, keys: &WorkloadKeys, connections: usize) -> Vec<Box<dyn RequestGenerator>> {
        let key = format!("idempotency-key: {:x}-{KEY_PLACEHOLDER}", keys.run.id);
        let request = format!(
            "POST / HTTP/1.1\r\nhost: localhost\r\nx-user: {KEY_PLACEHOLDER}\r\n{key}\r\ncontent-length: 0\r\n\r\n"
        );
        let connection = |_| -> Box<dyn RequestGenerator> {
            let numbers = keys.numbers.clone();
            let requests = RandomKeyRequests::new(Protocol::HTTP, request.clone().into_bytes(), move |slots| {
                let number = next_number(&numbers);
                slots.copy_from_slice(&[number % ACCOUNTS, number]);
            });
            Box::new(ValidatedRequests { requests, limiter: self.limiter, wrong: self.wrong.clone() })
        };
        (0..connections).map(connection).collect()
    }

    /// Fails unless the limiter has admitted every request. Otherwise an app that fails open would look fast.
    pub fn check_responses(&self, measured: &LoadStats) -> anyhow::Result<()> {
        let problem = match self.wrong.get() {
            Some(response) => format!("an answer is not 200, or lacks the limit's headers:\n{response}"),
            None if measured.lost > 0 || measured.decision_count() == 0 => {
                format!("answers are missing ({})", measured.status_summary())
            }
            None => return Ok(()),
        };
        bail!("{problem}\nThe app's log ends with:\n{}", self.process.log_tail())
    }
}

fn request() -> Vec<u8> {
    format!("GET / HTTP/1.1\r\nhost: localhost\r\nx-user: {KEY_PLACEHOLDER}\r\n\r\n").into_bytes()
}

/// A wrapper around a request generator that records the first unexpected response.
struct ValidatedRequests<R> {
    requests: R,
    limiter: AppMiddleware,
    wrong: Rc<OnceCell<String>>,
}

impl<R: RequestGenerator> RequestGenerator for ValidatedRequests<R> {
    fn next(&mut self) -> &[u8] {
        self.requests.next()
    }

    fn on_response(&mut self, status: u16, response: &[u8]) -> bool {
        let is_checked =
            ["ratelimit-remaining", "x-ratelimit-remaining"].iter().any(|name| header(response, name).is_some());
        if status != 200 || !(is_checked || matches!(self.limiter, AppMiddleware::Keys | AppMiddleware::None)) {
            self.wrong.get_or_init(|| String::from_utf8_lossy(response).into_owned());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn app_response_is_invalid_unless_the_limiter_admitted_the_request() {
        for (limiter, status, rest, is_wrong) in [
            (AppMiddleware::Onceward, 200, "RateLimit-Remaining: 9\r\n\r\n", false),
            (AppMiddleware::Redis, 200, "x-ratelimit-remaining: 9\r\n\r\n", false),
            (AppMiddleware::None, 200, "\r\n", false),
            (AppMiddleware::Onceward, 200, "\r\nratelimit-remaining: 9\r\n", true),
            (AppMiddleware::Redis, 429, "ratelimit-remaining: 0\r\n\r\n", true),
            (AppMiddleware::None, 500, "\r\n", true),
        ] {
            let requests = RandomKeyRequests::new(Protocol::HTTP, request(), |_| {});
            let mut judged = ValidatedRequests { requests, limiter, wrong: Rc::default() };
            judged.on_response(status, format!("HTTP/1.1 {status} \r\n{rest}").as_bytes());
            assert_eq!(judged.wrong.get().is_some(), is_wrong, "{status} {rest}");
        }
    }
}
