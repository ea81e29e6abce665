//! throttlecrab, an in-memory rate limiter. It is called over the Redis protocol, which is the fastest that it
//! supports.

use std::path::PathBuf;

use anyhow::Context;
use onceward_tests::ports::free_port;
use rustix::process::Signal;

use super::{
    process::{Process, WorkDir, find_program},
    resp::{RESP, encode_command},
    running_system::{Limit, RunningSystem},
};
use crate::{connection::Protocol, keys::KEY_PLACEHOLDER, usage::ResourceMeter};

pub struct Throttlecrab {
    address: String,
    process: Process,
    _home: WorkDir,
}

pub fn find_executable() -> Option<PathBuf> {
    find_program("throttlecrab-server", &[])
}

pub fn install_hint_if_missing() -> Option<&'static str> {
    find_executable()
        .is_none()
        .then_some("sudo apt-get install protobuf-compiler && cargo install --locked throttlecrab-server")
}

pub async fn start() -> anyhow::Result<Throttlecrab> {
    let program = find_executable().context("there is no throttlecrab-server")?;
    let home = WorkDir::new()?;
    let port = free_port().to_string();
    let mut server = home.command(&program);
    server.args(["--redis", "--redis-host", "127.0.0.1", "--redis-port", &port, "--log-level", "error"]);
    server.args(["--store", "adaptive"]);
    let address = format!("127.0.0.1:{port}");
    let mut process = home.start("throttlecrab", &mut server, Signal::TERM)?;
    process.wait_ready(&address, &RESP, &encode_command(&["PING"])).await?;
    Ok(Throttlecrab { address, process, _home: home })
}

impl RunningSystem for Throttlecrab {
    fn addresses(&self) -> Vec<String> {
        vec![self.address.clone()]
    }

    fn meter(&self) -> ResourceMeter {
        ResourceMeter::for_processes([self.process.pid()])
    }

    fn protocol(&self) -> Protocol {
        RESP
    }

    fn build_check(&self, limit: &Limit) -> Vec<u8> {
        let [burst, tokens, period_s] = [limit.burst, limit.tokens, limit.period_s].map(|number| number.to_string());
        encode_command(&["THROTTLE", KEY_PLACEHOLDER, &burst, &tokens, &period_s])
    }
}
