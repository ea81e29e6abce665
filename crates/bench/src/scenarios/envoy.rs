//! Runs Envoy in front of the upstream, and generates Envoy's gRPC calls to the rate limit service without Envoy.

use std::{fs, io};

use anyhow::Context;
use onceward_tests::{envoy, ports::free_port};
use rustix::process::Signal;
use serde_json::json;

use crate::{
    connection::Protocol,
    generator::RequestGenerator,
    systems::{
        process::{Process, WorkDir, find_program},
        running_system::UNREACHABLE_LIMIT,
    },
};

/// The Envoy rate limit domain. Its limit is too high to deny any request.
pub const DOMAIN: &str = "bench";
pub const LIMITS: &str =
    "{domain: bench, descriptors: [{key: k, rate_limit: {unit: hour, requests_per_unit: 4000000000}}]}";

/// Envoy calls the rate limit service only for requests with this header.
pub const LIMITED_HEADER: &str = "x-limited: x\r\n";

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The HTTP/2 frame types: <https://www.rfc-editor.org/rfc/rfc9113#section-6>.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_HEAD: usize = 9;

pub struct EnvoyProcess {
    pub address: String,
    _process: Process,
    _home: WorkDir,
}

impl EnvoyProcess {
    /// Starts Envoy, and waits until it forwards `request`, which has the [`LIMITED_HEADER`]. Returns `None` if Envoy
    /// is not installed.
    pub async fn start(api: &str, nodes: &[u16], request: &[u8]) -> anyhow::Result<Option<EnvoyProcess>> {
        let Some(program) = find_program("envoy", &[]) else { return Ok(None) };
        let (home, port) = (WorkDir::new()?, free_port());
        let api = api.rsplit(':').next().and_then(|port| port.parse().ok()).context("an address without a port")?;
        let limit = json!({"actions": [{"request_headers": {"header_name": "x-limited", "descriptor_key": "k"}}]});
        let routes = vec![envoy::route(&format!("/{}", UNREACHABLE_LIMIT.name), DOMAIN, vec![limit])];
        fs::write(home.path("envoy.json"), envoy::settings(port, api, nodes, routes))?;
        let mut command = home.command(&program);
        command.args(["--disable-hot-restart", "--log-level", "error", "-c"]).arg(home.path("envoy.json"));
        let mut process = home.start("envoy", &mut command, Signal::TERM)?;
        let address = format!("127.0.0.1:{port}");
        process.wait_ready(&address, &Protocol::HTTP, request).await?;
        Ok(Some(EnvoyProcess { address, _process: process, _home: home }))
    }
}

/// A generator of sequential `ShouldRateLimit` calls on one HTTP/2 connection, each on a new stream.
pub struct GrpcRateLimitRequests {
    request: Vec<u8>,
    /// The offset of the DATA frame in `request`.
    data_at: usize,
    stream: u32,
}

impl GrpcRateLimitRequests {
    pub fn new() -> GrpcRateLimitRequests {
        let head = [
            // `:method: POST` and `:scheme: http`, by their indexes in the HPACK static table.
            vec![0x83, 0x86],
            encode_hpack_header(":path", "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"),
            encode_hpack_header(":authority", "onceward"),
            encode_hpack_header("content-type", "application/grpc"),
            encode_hpack_header("te", "trailers"),
        ];
        let entry = [encode_protobuf_field(1, b"k"), encode_protobuf_field(2, b"x")].concat();
        let message =
            [encode_protobuf_field(1, DOMAIN.as_bytes()), encode_protobuf_field(2, &encode_protobuf_field(1, &entry))]
                .concat();
        let body = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
        let mut request = encode_http2_frame(HEADERS, END_HEADERS, &head.concat());
        let data_at = request.len();
        request.extend(encode_http2_frame(DATA, END_STREAM, &body));
        GrpcRateLimitRequests { request, data_at, stream: 1 }
    }
}

impl RequestGenerator for GrpcRateLimitRequests {
    fn protocol(&self) -> Protocol {
        // Open the flow-control window as far as possible.
        let window = (i32::MAX as u32 - 65_535).to_be_bytes();
        let greeting =
            [PREFACE, &encode_http2_frame(SETTINGS, 0, &[]), &encode_http2_frame(WINDOW_UPDATE, 0, &window)].concat();
        Protocol::new(vec![greeting], parse_response)
    }

    fn next(&mut self) -> &[u8] {
        for at in [0, self.data_at] {
            self.request[at + 5..at + FRAME_HEAD].copy_from_slice(&self.stream.to_be_bytes());
        }
        self.stream += 2;
        &self.request
    }
}

/// Encodes a header as an HPACK literal, without indexing.
fn encode_hpack_header(name: &str, value: &str) -> Vec<u8> {
    [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

/// Encodes a length-delimited protobuf field: bytes, a string or a nested message.
fn encode_protobuf_field(number: u8, value: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, value.len() as u8], value].concat()
}

fn encode_http2_frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 0], payload].concat()
}

/// Parses a gRPC response, which ends with its stream. The status is 200 if the request is allowed.
fn parse_response(bytes: &[u8]) -> io::Result<Option<(u16, usize)>> {
    let (mut at, mut status) = (0, 500);
    while let Some(head) = bytes.get(at..at + FRAME_HEAD) {
        let end = at + FRAME_HEAD + u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let Some(payload) = bytes.get(at + FRAME_HEAD..end) else { return Ok(None) };
        match (head[3], head[4]) {
            (SETTINGS, flags) if flags & ACK == 0 => return Ok(Some((200, end))),
            // The overall code follows gRPC's five-byte prefix, and 1 means OK.
            (DATA, _) if payload.get(5..7) == Some(&[8, 1]) => status = 200,
            (DATA, _) => status = 429,
            (HEADERS, flags) if flags & END_STREAM != 0 => return Ok(Some((status, end))),
            _ => {}
        }
        at = end;
    }
    Ok(None)
}
