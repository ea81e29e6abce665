//! Classifies why a try got no response from a node, and whether the node or this process is at fault.

use std::{
    error::Error,
    io::{self, ErrorKind},
    iter::successors,
    net::{Ipv4Addr, UdpSocket},
    time::{Duration, SystemTime},
};

use hyper_util::client::legacy::connect::{HttpConnector, proxy::Tunnel};
use reqwest::header::RETRY_AFTER;
use tower::Service;

use super::connections::has_tls;
use crate::Answer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureCause {
    /// The node refuses connections, or there is no route to it.
    Unreachable,
    /// A connection closed without a response. Another connection may work.
    Broken,
    /// A proxy responded with its own error.
    Proxy,
    TimedOut,
    /// This process lacks a resource or is misconfigured, which says nothing about the node.
    Own,
}

#[derive(Clone)]
pub(crate) struct TransportFailure {
    pub(super) cause: FailureCause,
    pub failed: RetryableError,
    /// Whether the call may have taken effect.
    pub may_have_arrived: bool,
}

impl TransportFailure {
    pub(super) fn new(cause: FailureCause, reason: impl Into<String>, may_have_arrived: bool) -> TransportFailure {
        TransportFailure {
            cause,
            failed: RetryableError { retry_after: Duration::ZERO, reason: reason.into() },
            may_have_arrived,
        }
    }

    pub(super) fn timed_out(timeout: Duration) -> TransportFailure {
        TransportFailure::new(FailureCause::TimedOut, format!("no answer within {timeout:?}"), true)
    }

    pub(super) fn from_proxy_response(answer: &Answer) -> TransportFailure {
        let failed =
            RetryableError { reason: format!("status {} from a proxy", answer.status), ..RetryableError::from(answer) };
        TransportFailure { cause: FailureCause::Proxy, failed, may_have_arrived: answer.may_have_applied() }
    }

    pub(super) fn with_node_name(mut self, node: &str) -> TransportFailure {
        self.failed.reason = format!("{node}: {}", self.failed.reason);
        self
    }
}

const LACKS_TLS: &str = "a URL with https needs the feature `https` of onceward-client";

/// The error of a proxy that opens no tunnel, as when it can't reach the node.
type TunnelError = <Tunnel<HttpConnector> as Service<hyper::Uri>>::Error;

fn lacks_tls(error: &reqwest::Error) -> bool {
    error.is_connect() && error.url().is_some_and(|url| url.scheme() == "https") && !has_tls()
}

impl From<reqwest::Error> for TransportFailure {
    fn from(error: reqwest::Error) -> TransportFailure {
        let first: &(dyn Error + 'static) = &error;
        let chain = || successors(Some(first), |&error| next_source(error));
        let io = chain().filter_map(|error| error.downcast_ref::<io::Error>()).last();
        let reason = chain().last().unwrap_or(first).to_string();
        // Count an error against the node only if it is known to come from the remote side.
        let cause = match io.map(io::Error::kind) {
            _ if error.is_connect() && error.is_timeout() => FailureCause::TimedOut,
            _ if lacks_tls(&error) => return TransportFailure::new(FailureCause::Own, LACKS_TLS, false),
            // The peer responds, but not in HTTP. A node with TLS does that if the URL has `http://`.
            _ if chain().filter_map(|error| error.downcast_ref()).any(hyper::Error::is_parse) => {
                return TransportFailure::new(
                    FailureCause::Own,
                    format!("{reason}; a node with TLS needs https://"),
                    true,
                );
            }
            // A resolver that can't open a socket may report that the name doesn't exist.
            _ if error.is_dns() => match io.and_then(io::Error::raw_os_error) {
                None if UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).is_ok() => FailureCause::Unreachable,
                _ => FailureCause::Own,
            },
            Some(ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => {
                FailureCause::Unreachable
            }
            Some(ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe) => {
                FailureCause::Broken
            }
            Some(ErrorKind::UnexpectedEof | ErrorKind::TimedOut | ErrorKind::NotConnected) => FailureCause::Broken,
            Some(_) => FailureCause::Own,
            None if error.is_timeout() || chain().any(|error| error.is::<TunnelError>()) => FailureCause::Broken,
            None if error.is_connect() || error.is_builder() || error.is_redirect() => FailureCause::Own,
            None => FailureCause::Broken,
        };
        TransportFailure::new(cause, reason, !(error.is_connect() || error.is_builder()))
    }
}

/// Returns the next error in the chain. It unwraps an `io::Error` explicitly, because its `source` skips the error that
/// it wraps.
fn next_source<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(io) => Some(io.get_ref()?),
        None => error.source(),
    }
}

/// A failed try that may be retried, with the delay that the server asked for.
#[derive(Clone)]
pub(crate) struct RetryableError {
    pub retry_after: Duration,
    pub reason: String,
}

impl From<&Answer> for RetryableError {
    fn from(answer: &Answer) -> RetryableError {
        let retry_after = answer.headers.get(RETRY_AFTER).and_then(|value| parse_retry_after(value.to_str().ok()?));
        RetryableError { retry_after: retry_after.unwrap_or_default(), reason: format!("status {}", answer.status) }
    }
}

/// Parses seconds or a date. Returns `None` for a date in the past.
fn parse_retry_after(text: &str) -> Option<Duration> {
    match text.parse::<u32>() {
        Ok(seconds) => Some(Duration::from_secs(seconds.into())),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok(),
    }
}

/// Returns whether a call is on a key, a lease, a refund or a message, where giving up can lose work or money.
pub(crate) fn outlasts_shedding(path: &str) -> bool {
    path.starts_with("/v1/idempotency")
        || path.ends_with("/msg")
        || matches!(path, "/v1/limits/extend" | "/v1/limits/settle" | "/v1/limits/refund")
}

impl Answer {
    /// Returns whether the call should be retried. A balancer sheds load with 408 or 429. To a check, 429 is a decision.
    pub(crate) fn is_retryable(&self, path: &str) -> bool {
        match self.status {
            408 | 429 => outlasts_shedding(path),
            status => status >= 500,
        }
    }

    /// Returns whether a try with this retryable response may have taken effect.
    pub(crate) fn may_have_applied(&self) -> bool {
        self.status >= 500 && self.status != 503
    }
}

/// Converts a transport error to a retryable one, unless the request couldn't be built.
impl TryFrom<reqwest::Error> for RetryableError {
    type Error = crate::Error;

    fn try_from(error: reqwest::Error) -> Result<RetryableError, crate::Error> {
        if lacks_tls(&error) {
            return Err(crate::Error::local("invalid_url", LACKS_TLS));
        }
        if error.is_builder() {
            return Err(error.into());
        }
        Ok(RetryableError { retry_after: Duration::ZERO, reason: format!("{error:?}") })
    }
}
