//! A no-op HTTP server that reads a check and responds like Onceward, without deciding anything. It shows the upper
//! bound for throughput.

use std::{net::Ipv4Addr, path::Path};

use axum::{Router, body::Bytes, http::StatusCode, http::header::CONTENT_TYPE, routing::post, serve::ListenerExt};
use onceward_tests::ports::free_port;
use rustix::process::Signal;
use tokio::{net::TcpListener, runtime::Runtime};

use super::{
    apps::Limiter,
    onceward::check_body,
    process::{Home, Process},
    running::{AMPLE, Limit, Running, SCARCE, USUAL},
};
use crate::{
    connection::{Protocol, post as post_request},
    keys::KEY_SLOT,
    usage::Meter,
};

const ALLOWED: &str = r#"{"allowed":true,"results":[{"policy":"bench-ample","key":"k000000000","allowed":true,"limit":1000000,"remaining":999999,"retry_after_ms":0,"reset_after_ms":1,"degraded":null}]}"#;
const DENIED: &str = r#"{"allowed":false,"results":[{"policy":"bench-scarce","key":"k000000000","allowed":false,"limit":10,"remaining":0,"retry_after_ms":3153600000,"reset_after_ms":31536000000,"degraded":null}]}"#;

/// Serves on loopback until the process exits, with a thread for each core.
pub fn serve(port: u16) -> anyhow::Result<()> {
    let response = |status: StatusCode, body: &'static str| {
        post(move |_request: Bytes| async move { (status, [(CONTENT_TYPE, "application/json")], body) })
    };
    let routes = Router::new()
        .route(&path(&AMPLE), response(StatusCode::OK, ALLOWED))
        .route(&path(&USUAL), response(StatusCode::OK, ALLOWED))
        .route(&path(&SCARCE), response(StatusCode::TOO_MANY_REQUESTS, DENIED));
    Runtime::new()?.block_on(async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        Ok(axum::serve(listener, routes).await?)
    })
}

fn path(limit: &Limit) -> String {
    format!("/{}", limit.name)
}

pub struct Nothing {
    address: String,
    process: Process,
    _home: Home,
}

pub async fn start() -> anyhow::Result<Nothing> {
    let home = Home::new()?;
    let port = free_port().to_string();
    let address = format!("127.0.0.1:{port}");
    // Run this same executable again, whatever its file name is.
    let mut server = home.command(Path::new("/proc/self/exe"));
    server.args(["--serve-nothing", &port]);
    let mut process = home.start("nothing", &mut server, Signal::TERM)?;
    process.wait_ready(&address, &Protocol::HTTP, &post_request(&path(&AMPLE), "{}")).await?;
    Ok(Nothing { address, process, _home: home })
}

impl Running for Nothing {
    fn addresses(&self) -> Vec<String> {
        vec![self.address.clone()]
    }

    fn meter(&self) -> Meter {
        Meter::of([self.process.pid()])
    }

    fn protocol(&self) -> Protocol {
        Protocol::HTTP
    }

    fn check(&self, limit: &Limit) -> Vec<u8> {
        post_request(&path(limit), &check_body([(limit, KEY_SLOT)]))
    }

    fn limiter(&self) -> Option<Limiter> {
        Some(Limiter::None)
    }
}
