//! The command line's HTTP client, which sends each request to the first node that responds.
//!
//! It uses hyper directly and not `onceward-client`. That library retries every call, but a command must not repeat a
//! change whose outcome is unknown. The library also can't put the key `..` in a path, or stream an export.

use std::{error::Error, fmt::Display, iter::successors, path::PathBuf, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    Method, Request, Response, Uri,
    body::Incoming,
    header::{self, HeaderName},
};
use hyper_rustls::{HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::{
    client::legacy,
    rt::{TokioExecutor, TokioIo},
};
use onceward_tls::TrustRoots;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tower::{
    BoxError,
    timeout::{Timeout, error::Elapsed},
    util::BoxCloneSyncService,
};

use crate::error::CliError;

/// The connect timeout. Nodes are on a nearby network, so one that takes longer is down or behind a firewall.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The response timeout, which is twice the deadline that nodes set for their own work.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long an idempotent request is retried. It is enough for several elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);

type Connector = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, BoxError>;

pub struct Client {
    nodes: Vec<Uri>,
    token: Option<String>,
    http: legacy::Client<Connector, Full<Bytes>>,
}

/// A request to the cluster's HTTP API.
pub struct ApiRequest {
    method: Method,
    /// The path and the query, percent-encoded.
    target: String,
    body: Option<Bytes>,
    media_type: &'static str,
    /// `If-Match` or `If-None-Match`, with its value.
    condition: Option<(HeaderName, String)>,
    /// How long the node may wait before it responds, which is added to the usual timeout.
    extra_timeout: Duration,
}

pub struct ApiResponse {
    pub status: u16,
    pub etag: Option<String>,
    pub text: String,
}

/// A response whose body has not been read yet.
pub struct StreamingResponse {
    response: Response<Incoming>,
    /// The longest wait for the next chunk of the body.
    read_timeout: Duration,
}

/// The reason why a request got no response.
enum SendError {
    /// The request was not sent, so it is safe to try another node.
    NotSent(String),
    /// The request may have been processed.
    Lost(String),
}

impl ApiRequest {
    /// Creates a request. `path` has the segments of the path, which this function percent-encodes.
    pub fn new(method: Method, path: &[&str], body: Option<Value>) -> ApiRequest {
        let target = path.iter().map(|segment| format!("/{}", percent_encoded(segment))).collect();
        let body = body.map(|body| body.to_string().into());
        ApiRequest {
            method,
            target,
            body,
            media_type: "application/json",
            condition: None,
            extra_timeout: Duration::ZERO,
        }
    }

    pub fn get(path: &[&str]) -> ApiRequest {
        ApiRequest::new(Method::GET, path, None)
    }

    pub fn post(path: &[&str], body: Value) -> ApiRequest {
        ApiRequest::new(Method::POST, path, Some(body))
    }

    pub fn delete(path: &[&str]) -> ApiRequest {
        ApiRequest::new(Method::DELETE, path, None)
    }

    /// Serializes `body` directly, so that raw JSON in it stays as the user wrote it. A `Value` would sort the fields,
    /// and drop a duplicate one.
    pub fn with_body(self, body: &impl Serialize) -> Result<ApiRequest, CliError> {
        let body = serde_json::to_vec(body).map_err(|error| CliError::new(error.to_string()))?;
        Ok(ApiRequest { body: Some(body.into()), ..self })
    }

    pub fn with_yaml(self, text: &str) -> ApiRequest {
        ApiRequest { body: Some(text.to_owned().into()), media_type: "application/yaml", ..self }
    }

    pub fn with_precondition(self, condition: Option<(HeaderName, String)>) -> ApiRequest {
        ApiRequest { condition, ..self }
    }

    pub fn query(mut self, name: &str, value: impl Display) -> ApiRequest {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push_str(&format!("{separator}{name}={}", percent_encoded(&value.to_string())));
        self
    }

    pub fn extra_timeout(self, extra_timeout: Duration) -> ApiRequest {
        ApiRequest { extra_timeout, ..self }
    }
}

/// Percent-encodes everything except letters, digits and hyphens. That includes dots, so that the key `..` isn't taken
/// for the parent directory. Hyphens stay, because route names contain them.
fn percent_encoded(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    utf8_percent_encode(text, ENCODED).to_string()
}

impl ApiResponse {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns the response if its status is 2xx, and otherwise an error.
    pub fn error_for_status(self) -> Result<ApiResponse, CliError> {
        if self.is_success() { Ok(self) } else { Err(self.to_error()) }
    }

    pub fn to_error(&self) -> CliError {
        CliError::from_response(self.status, &self.text)
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, CliError> {
        let parsed = serde_json::from_str(&self.text);
        parsed.map_err(|error| CliError::new(format!("cannot read the answer ({error}): {}", self.text)))
    }
}

impl StreamingResponse {
    pub fn is_success(&self) -> bool {
        self.response.status().is_success()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// Returns the next chunk of the body, or `None` at its end.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        let read_timeout = self.read_timeout;
        let frame = timeout(read_timeout, self.response.body_mut().frame()).await;
        let frame = frame.map_err(|_| format!("the node was silent for {read_timeout:?}"))?;
        Ok(frame.transpose().map_err(|error| error.to_string())?.and_then(|frame| frame.into_data().ok()))
    }

    pub async fn read_to_end(mut self) -> Result<ApiResponse, String> {
        let mut body = Vec::new();
        while let Some(part) = self.next_chunk().await? {
            body.extend_from_slice(&part);
        }
        let (status, etag) = (self.response.status().as_u16(), self.header("etag").map(str::to_owned));
        Ok(ApiResponse { status, etag, text: String::from_utf8_lossy(&body).into_owned() })
    }
}

impl Client {
    pub fn new(nodes: Vec<Uri>, token: Option<String>, ca: Option<PathBuf>) -> Result<Client, CliError> {
        let needs_usual = ca.is_none() && nodes.iter().any(|node| node.scheme_str() == Some("https"));
        if needs_usual {
            onceward_tls::default_ca_warnings()
                .iter()
                .for_each(|warning| crate::output::print_notice(&format!("warning: {warning}")));
        }
        let trust = if needs_usual { TrustRoots::WithDefaults } else { TrustRoots::OnlyGiven };
        let tls = trust.client_config_with_file("--ca", ca.as_deref()).map_err(CliError::new)?;
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().build();
        // Use a new connection for each request. If a pooled one broke, we couldn't tell whether the request was sent.
        let http = legacy::Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(0)
            .build(Connector::new(Timeout::new(connector, CONNECT_TIMEOUT)));
        Ok(Client { nodes, token, http })
    }

    /// Sends the request to the first node that responds. A request that may have been processed is tried on another
    /// node only if it is a GET.
    pub async fn send(&self, api_request: &ApiRequest) -> Result<ApiResponse, CliError> {
        let mut reasons = Vec::new();
        for node in &self.nodes {
            let reason = match self.send_to_node(node, api_request).await {
                Ok(node_response) => return Ok(node_response),
                Err(SendError::NotSent(reason)) => reason,
                Err(SendError::Lost(reason)) if api_request.method == Method::GET => reason,
                Err(SendError::Lost(reason)) => {
                    let failure = CliError::new(format!("{}: {reason}", base_url(node)));
                    return Err(failure.with_advice("The node may have done it or not. Look before you repeat it."));
                }
            };
            reasons.push(format!("{} ({reason})", base_url(node)));
        }
        Err(no_response_error(&reasons))
    }

    /// Sends an idempotent request. While the cluster is unavailable, it retries on one node after the other, for up to
    /// [`RETRY_TIMEOUT`].
    pub async fn send_with_retries(&self, api_request: &ApiRequest) -> Result<ApiResponse, CliError> {
        let (end, mut skipped) = (Instant::now() + RETRY_TIMEOUT, 0);
        loop {
            let node_response =
                async { self.download(api_request, skipped).await?.read_to_end().await.map_err(CliError::new) }.await;
            if node_response.as_ref().is_ok_and(|node_response| node_response.status < 500) || Instant::now() > end {
                return node_response;
            }
            skipped += 1;
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Sends an idempotent request whose response is streamed, because it may be long. The first `skipped` nodes are
    /// tried last.
    pub async fn download(&self, api_request: &ApiRequest, skipped: usize) -> Result<StreamingResponse, CliError> {
        let mut reasons = Vec::new();
        for at in 0..self.nodes.len() {
            let node = &self.nodes[(skipped + at) % self.nodes.len()];
            match self.download_from(node, api_request).await {
                Ok(download) => return Ok(download),
                Err(SendError::NotSent(reason) | SendError::Lost(reason)) => {
                    reasons.push(format!("{} ({reason})", base_url(node)));
                }
            }
        }
        Err(no_response_error(&reasons))
    }

    async fn download_from(&self, node: &Uri, api_request: &ApiRequest) -> Result<StreamingResponse, SendError> {
        let read_timeout = RESPONSE_TIMEOUT + api_request.extra_timeout;
        match timeout(read_timeout, self.http.request(self.build_http_request(node, api_request)?)).await {
            Ok(Ok(response)) => Ok(StreamingResponse { response, read_timeout }),
            Ok(Err(error)) if error.is_connect() => Err(SendError::NotSent(root_cause(&error))),
            Ok(Err(error)) => Err(SendError::Lost(root_cause(&error))),
            Err(_) => Err(SendError::Lost(format!("no answer after {read_timeout:?}"))),
        }
    }

    async fn send_to_node(&self, node: &Uri, api_request: &ApiRequest) -> Result<ApiResponse, SendError> {
        self.download_from(node, api_request).await?.read_to_end().await.map_err(SendError::Lost)
    }

    fn build_http_request(&self, node: &Uri, api_request: &ApiRequest) -> Result<Request<Full<Bytes>>, SendError> {
        let mut request =
            Request::builder().method(&api_request.method).uri(format!("{}{}", base_url(node), api_request.target));
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}").into_bytes());
        }
        if let Some((name, value)) = &api_request.condition {
            request = request.header(name, value);
        }
        let body = match &api_request.body {
            Some(body) => {
                request = request.header(header::CONTENT_TYPE, api_request.media_type);
                body.clone()
            }
            None => Bytes::new(),
        };
        request.body(Full::new(body)).map_err(|error| SendError::NotSent(error.to_string()))
    }
}

fn no_response_error(reasons: &[String]) -> CliError {
    let says = |words: &[&str]| reasons.iter().any(|reason| words.iter().any(|word| reason.contains(word)));
    let advice = if says(&["peer certificate"]) {
        "Name the node as its certificate does, and give its CA with --ca or SSL_CERT_FILE."
    } else if says(&["corrupt message", "handshake", "fatal alert", "invalid HTTP"]) {
        "The URL must begin with https:// if the node has [http.tls], and with http:// if not."
    } else {
        "Start a cluster with `onceward dev`, or name a node with --url or ONCEWARD_URL."
    };
    CliError::new(format!("no node answers: {}", reasons.join(", "))).with_advice(advice)
}

/// Formats a node's URL without a trailing slash.
fn base_url(node: &Uri) -> String {
    node.to_string().trim_end_matches('/').to_owned()
}

/// Describes the innermost cause of an error. hyper's outer errors say only which step failed.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    match successors(Some(error), |error| (*error).source()).last().unwrap_or(error) {
        cause if cause.is::<Elapsed>() => format!("no connection after {CONNECT_TIMEOUT:?}"),
        cause => cause.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_paths_and_queries_are_percent_encoded() {
        let api_request = ApiRequest::get(&["v1", "idempotency", "shop/1", ".."]).query("iterator", "a&b=c");
        assert_eq!(api_request.target, "/v1/idempotency/shop%2F1/%2E%2E?iterator=a%26b%3Dc");
    }
}
