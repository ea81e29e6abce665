//! An HTTP client for one question at a time. It knows several nodes, and asks the first one that answers.

use std::{fmt::Display, fs, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Method, Request, Response, Uri, body::Incoming, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, ServerName, pem::PemObject},
    },
};

use crate::failure::Failure;

/// Nodes are near. One that takes longer is down or behind a firewall.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Twice the deadline that nodes keep themselves.
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// A question that is safe to repeat is asked for this long, which is enough for several elections.
const INSIST_MAX: Duration = Duration::from_secs(30);
const INSIST_PAUSE: Duration = Duration::from_millis(250);

pub struct Client {
    nodes: Vec<Uri>,
    token: Option<String>,
    tls: TlsConnector,
}

/// A question to the API.
pub struct Question {
    method: Method,
    /// The path and the query, percent-encoded.
    target: String,
    body: Option<Bytes>,
    media_type: &'static str,
    /// How long the node may wait before it answers, in addition to its usual time.
    waits: Duration,
}

pub struct Answer {
    pub status: u16,
    pub text: String,
}

/// An answer whose body is still to be read.
pub struct Download {
    response: Response<Incoming>,
    /// The node may be silent for this long.
    patience: Duration,
}

/// Why there is no answer.
enum Unanswered {
    /// The question was not sent, so another node can be asked.
    NotSent(String),
    /// The question may have been processed.
    Lost(String),
}

impl Question {
    /// `path` has the segments of the path, not encoded.
    pub fn new(method: Method, path: &[&str], body: Option<Value>) -> Question {
        let target = path.iter().map(|segment| format!("/{}", encoded(segment))).collect();
        let body = body.map(|body| body.to_string().into());
        Question { method, target, body, media_type: "application/json", waits: Duration::ZERO }
    }

    pub fn get(path: &[&str]) -> Question {
        Question::new(Method::GET, path, None)
    }

    pub fn post(path: &[&str], body: Value) -> Question {
        Question::new(Method::POST, path, Some(body))
    }

    pub fn delete(path: &[&str]) -> Question {
        Question::new(Method::DELETE, path, None)
    }

    /// Gives it a body that contains JSON as somebody wrote it. A `Value` would sort the fields, and drop a repeated one.
    pub fn with_body(self, body: &impl Serialize) -> Result<Question, Failure> {
        let body = serde_json::to_vec(body).map_err(|error| Failure::new(error.to_string()))?;
        Ok(Question { body: Some(body.into()), ..self })
    }

    pub fn with_yaml(self, text: &str) -> Question {
        Question { body: Some(text.to_owned().into()), media_type: "application/yaml", ..self }
    }

    pub fn query(mut self, name: &str, value: impl Display) -> Question {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target.push_str(&format!("{separator}{name}={}", encoded(&value.to_string())));
        self
    }

    pub fn waits(self, waits: Duration) -> Question {
        Question { waits, ..self }
    }
}

/// Encodes more than necessary. Dots, too: a key `..` must not be taken for the folder above. Hyphens stay, because
/// routes have them.
fn encoded(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
    utf8_percent_encode(text, ENCODED).to_string()
}

impl Answer {
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The answer, or an error if the request did not succeed.
    pub fn succeeded(self) -> Result<Answer, Failure> {
        if self.is_success() { Ok(self) } else { Err(self.failure()) }
    }

    pub fn failure(&self) -> Failure {
        Failure::answered(self.status, &self.text)
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let parsed = serde_json::from_str(&self.text);
        parsed.map_err(|error| Failure::new(format!("cannot read the answer ({error}): {}", self.text)))
    }
}

impl Download {
    pub fn is_success(&self) -> bool {
        self.response.status().is_success()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name)?.to_str().ok()
    }

    /// Returns the next part of the body, or `None` at its end.
    pub async fn part(&mut self) -> Result<Option<Bytes>, String> {
        let patience = self.patience;
        let frame = timeout(patience, self.response.body_mut().frame()).await;
        let frame = frame.map_err(|_| format!("the node was silent for {patience:?}"))?;
        Ok(frame.transpose().map_err(|error| error.to_string())?.and_then(|frame| frame.into_data().ok()))
    }

    pub async fn whole(mut self) -> Result<Answer, String> {
        let mut body = Vec::new();
        while let Some(part) = self.part().await? {
            body.extend_from_slice(&part);
        }
        Ok(Answer { status: self.response.status().as_u16(), text: String::from_utf8_lossy(&body).into_owned() })
    }
}

impl Client {
    pub fn new(nodes: Vec<Uri>, token: Option<String>, ca: Option<PathBuf>) -> Result<Client, Failure> {
        Ok(Client { nodes, token, tls: connector(ca)? })
    }

    /// Asks the first node that answers. A question that may have been processed is repeated only if it changes
    /// nothing.
    pub async fn ask(&self, question: &Question) -> Result<Answer, Failure> {
        let mut reasons = Vec::new();
        for node in &self.nodes {
            let reason = match self.ask_node(node, question).await {
                Ok(answer) => return Ok(answer),
                Err(Unanswered::NotSent(reason)) => reason,
                Err(Unanswered::Lost(reason)) if question.method == Method::GET => reason,
                Err(Unanswered::Lost(reason)) => {
                    let failure = Failure::new(format!("{}: {reason}", shown(node)));
                    return Err(failure.with_advice("The node may have done it or not. Look before you repeat it."));
                }
            };
            reasons.push(format!("{} ({reason})", shown(node)));
        }
        Err(nobody_answers(&reasons))
    }

    /// Asks a question that is safe to repeat. While the cluster is unavailable, it asks one node after the other.
    pub async fn insist(&self, question: &Question) -> Result<Answer, Failure> {
        let (end, mut skipped) = (Instant::now() + INSIST_MAX, 0);
        loop {
            let answer = async { self.download(question, skipped).await?.whole().await.map_err(Failure::new) }.await;
            if answer.as_ref().is_ok_and(|answer| answer.status < 500) || Instant::now() > end {
                return answer;
            }
            skipped += 1;
            sleep(INSIST_PAUSE).await;
        }
    }

    /// Asks a question that is safe to repeat, and whose answer may be long. The first `skipped` nodes are asked last.
    pub async fn download(&self, question: &Question, skipped: usize) -> Result<Download, Failure> {
        let mut reasons = Vec::new();
        for at in 0..self.nodes.len() {
            let node = &self.nodes[(skipped + at) % self.nodes.len()];
            match self.download_from(node, question).await {
                Ok(download) => return Ok(download),
                Err(Unanswered::NotSent(reason) | Unanswered::Lost(reason)) => {
                    reasons.push(format!("{} ({reason})", shown(node)));
                }
            }
        }
        Err(nobody_answers(&reasons))
    }

    async fn download_from(&self, node: &Uri, question: &Question) -> Result<Download, Unanswered> {
        let lost = |error: hyper::Error| Unanswered::Lost(error.to_string());
        let request = self.request(node, question)?;
        let connected = timeout(CONNECT_MAX, self.connect(node)).await;
        let stream = connected.map_err(|_| Unanswered::NotSent(format!("no connection after {CONNECT_MAX:?}")))??;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(lost)?;
        // It ends when the answer is dropped.
        tokio::spawn(connection);
        let patience = ANSWER_MAX + question.waits;
        let response = timeout(patience, sender.send_request(request)).await;
        let response =
            response.map_err(|_| Unanswered::Lost(format!("no answer after {patience:?}")))?.map_err(lost)?;
        Ok(Download { response, patience })
    }

    async fn ask_node(&self, node: &Uri, question: &Question) -> Result<Answer, Unanswered> {
        let request = self.request(node, question)?;
        let connected = timeout(CONNECT_MAX, self.connect(node)).await;
        let stream = connected.map_err(|_| Unanswered::NotSent(format!("no connection after {CONNECT_MAX:?}")))??;
        let patience = ANSWER_MAX + question.waits;
        let answer = timeout(patience, exchange(stream, request)).await;
        answer.map_err(|_| Unanswered::Lost(format!("no answer after {patience:?}")))?
    }

    async fn connect(&self, node: &Uri) -> Result<Box<dyn Stream>, Unanswered> {
        let not_sent = |error: &dyn Display| Unanswered::NotSent(error.to_string());
        let https = node.scheme_str() == Some("https");
        let host = node.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = node.port_u16().unwrap_or(if https { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await.map_err(|error| not_sent(&error))?;
        if !https {
            return Ok(Box::new(stream));
        }
        let name = ServerName::try_from(host.to_owned()).map_err(|error| not_sent(&error))?;
        Ok(Box::new(self.tls.connect(name, stream).await.map_err(|error| not_sent(&error))?))
    }

    fn request(&self, node: &Uri, question: &Question) -> Result<Request<Full<Bytes>>, Unanswered> {
        let target = format!("{}{}", node.path().trim_end_matches('/'), question.target);
        let host = node.authority().map_or("", |authority| authority.as_str());
        let mut request = Request::builder().method(&question.method).uri(target).header(header::HOST, host);
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let body = match &question.body {
            Some(body) => {
                request = request.header(header::CONTENT_TYPE, question.media_type);
                body.clone()
            }
            None => Bytes::new(),
        };
        request.body(Full::new(body)).map_err(|error| Unanswered::NotSent(error.to_string()))
    }
}

fn nobody_answers(reasons: &[String]) -> Failure {
    let advice = "Start a cluster with `onceward dev`, or name a node with --url or ONCEWARD_URL.";
    Failure::new(format!("no node answers: {}", reasons.join(", "))).with_advice(advice)
}

/// A node as people write it.
fn shown(node: &Uri) -> String {
    node.to_string().trim_end_matches('/').to_owned()
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

async fn exchange(stream: Box<dyn Stream>, request: Request<Full<Bytes>>) -> Result<Answer, Unanswered> {
    let lost = |error: hyper::Error| Unanswered::Lost(error.to_string());
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(lost)?;
    let asking = async {
        let answer = sender.send_request(request).await.map_err(lost)?;
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.map_err(lost)?.to_bytes();
        Ok(Answer { status, text: String::from_utf8_lossy(&body).into_owned() })
    };
    tokio::pin!(asking);
    tokio::select! {
        answer = &mut asking => answer,
        // The connection may end together with the answer.
        _ = connection => asking.await,
    }
}

fn connector(ca: Option<PathBuf>) -> Result<TlsConnector, Failure> {
    let mut roots = RootCertStore::empty();
    match &ca {
        Some(file) => {
            let error = |error: &dyn Display| Failure::new(format!("--ca {}: {error}", file.display()));
            let pem = fs::read(file).map_err(|e| error(&e))?;
            for certificate in CertificateDer::pem_slice_iter(&pem) {
                roots.add(certificate.map_err(|e| error(&e))?).map_err(|e| error(&e))?;
            }
        }
        None => roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
    }
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::new(error.to_string()))?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_a_key_contains_stays_in_its_segment() {
        let question = Question::get(&["v1", "idempotency", "shop/1", ".."]).query("iterator", "a&b=c");
        assert_eq!(question.target, "/v1/idempotency/shop%2F1/%2E%2E?iterator=a%26b%3Dc");
    }
}
