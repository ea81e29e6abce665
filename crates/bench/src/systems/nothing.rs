//! A no-op HTTP server that reads a check and responds like Onceward, without deciding anything. It shows the upper
//! bound for throughput.

use std::{net::Ipv4Addr, path::Path};

use axum::{Router, body::Bytes, http::StatusCode, http::header::CONTENT_TYPE, routing::post, serve::ListenerExt};
use onceward_tests::ports::free_port;
use rustix::process::Signal;
use tokio::{net::TcpListener, runtime::Runtime};

use super::{
    apps::AppMiddleware,
    onceward::check_body,
    process::{Process, WorkDir},
    running_system::{Limit, RunningSystem, SMALL_LIMIT, TYPICAL_LIMIT, UNREACHABLE_LIMIT},
};
use crate::{
    connection::{Protocol, post_request},
    keys::KEY_PLACEHOLDER,
    usage::ResourceMeter,
};

const ALLOWED: &str = r#"{"allowed":true,"results":[{"policy":"bench-ample","key":"k000000000","allowed":true,"limit":1000000,"remaining":999999,"retry_after_ms":0,"reset_after_ms":1,"degraded":null}]}"#;
const DENIED: &str = r#"{"allowed":false,"results":[{"policy":"bench-scarce","key":"k000000000","allowed":false,"limit":10,"remaining":0,"retry_after_ms":3153600000,"reset_after_ms":31536000000,"degraded":null}]}"#;

/// Serves on loopback until the process exits, with a thread for each core.
pub fn serve(port: u16) -> anyhow::Result<()> {
    let response = |status: StatusCode, body: &'static str| {
        post(move |_request: Bytes| async move { (status, [(CONTENT_TYPE, "application/json")], body) })
    };
    let routes = Router::new()
        .route(&path(&UNREACHABLE_LIMIT), response(StatusCode::OK, ALLOWED))
        .route(&path(&TYPICAL_LIMIT), response(StatusCode::OK, ALLOWED))
        .route(&path(&SMALL_LIMIT), response(StatusCode::TOO_MANY_REQUESTS, DENIED));
    Runtime::new()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        Ok(axum::serve(listener, routes).await?)
    })
}

fn path(limit: &Limit) -> String {
    format!("/{}", limit.name)
}

pub struct NoopServer {
    address: String,
    process: Process,
    _home: WorkDir,
}

pub async fn start() -> anyhow::Result<NoopServer> {
    let home = WorkDir::new()?;
    let port = free_port().to_string();
    let address = format!("127.0.0.1:{port}");
    // Run this same executable again, whatever its file name is.
    let mut server = home.command(Path::new("/proc/self/exe"));
    server.args(["--serve-nothing", &port]);
    let mut process = home.start("nothing", &mut server, Signal::TERM)?;
    process.wait_ready(&address, &Protocol::HTTP, &post_request(&path(&UNREACHABLE_LIMIT), "{}")).await?;
    Ok(NoopServer { address, process, _home: home })
}

impl RunningSystem for NoopServer {
    fn addresses(&self) -> Vec<String> {
        vec![self.address.clone()]
    }

    fn meter(&self) -> ResourceMeter {
        ResourceMeter::for_processes([self.process.pid()])
    }

    fn protocol(&self) -> Protocol {
        Protocol::HTTP
    }

    fn build_check(&self, limit: &Limit) -> Vec<u8> {
        post_request(&path(limit), &check_body([(limit, KEY_PLACEHOLDER)]))
    }

    fn app_middleware(&self) -> Option<AppMiddleware> {
        Some(AppMiddleware::None)
    }
}
