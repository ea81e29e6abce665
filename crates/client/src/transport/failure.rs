//! Why a try got no answer from a node, and whether the node or this process is to blame.

use std::{
    error::Error,
    io::{self, ErrorKind},
    iter::successors,
    net::{Ipv4Addr, UdpSocket},
    time::Duration,
};

use reqwest::header::RETRY_AFTER;

use crate::Answer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The node refuses connections, or there is no way to it.
    Unreachable,
    /// A connection ended without an answer. Another one may work.
    Broken,
    /// A proxy answered with an error of its own.
    Proxy,
    TimedOut,
    /// This process lacks something or is set up wrongly, which says nothing about the node.
    Own,
}

#[derive(Clone)]
pub(crate) struct Failure {
    pub(super) cause: Cause,
    pub failed: Failed,
    /// Whether the call may have taken effect.
    pub may_have_arrived: bool,
}

impl Failure {
    pub(super) fn new(cause: Cause, reason: impl Into<String>, may_have_arrived: bool) -> Failure {
        Failure { cause, failed: Failed { retry_after: Duration::ZERO, reason: reason.into() }, may_have_arrived }
    }

    pub(super) fn timed_out(timeout: Duration) -> Failure {
        Failure::new(Cause::TimedOut, format!("no answer within {timeout:?}"), true)
    }

    pub(super) fn of_proxy(answer: &Answer) -> Failure {
        let failed = Failed { reason: format!("status {} from a proxy", answer.status), ..Failed::from(answer) };
        Failure { cause: Cause::Proxy, failed, may_have_arrived: answer.status != 503 }
    }

    pub(super) fn at(mut self, node: &str) -> Failure {
        self.failed.reason = format!("{node}: {}", self.failed.reason);
        self
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Failure {
        let first: &(dyn Error + 'static) = &error;
        let chain = || successors(Some(first), |&error| behind(error));
        let io = chain().filter_map(|error| error.downcast_ref::<io::Error>()).last();
        let reason = chain().last().unwrap_or(first).to_string();
        // Only what is known to come from the other side counts against a node.
        let cause = match io.map(io::Error::kind) {
            _ if error.is_connect() && error.is_timeout() => Cause::TimedOut,
            // Something answers, but not in HTTP, as a node with TLS does to a URL with `http://`.
            _ if chain().filter_map(|error| error.downcast_ref()).any(hyper::Error::is_parse) => {
                return Failure::new(Cause::Own, format!("{reason}; a node with TLS needs https://"), true);
            }
            // A resolver that can't open a socket may report that the name doesn't exist.
            _ if error.is_dns() => match io.and_then(io::Error::raw_os_error) {
                None if UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).is_ok() => Cause::Unreachable,
                _ => Cause::Own,
            },
            Some(ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => {
                Cause::Unreachable
            }
            Some(ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe) => Cause::Broken,
            Some(ErrorKind::UnexpectedEof | ErrorKind::TimedOut | ErrorKind::NotConnected) => Cause::Broken,
            Some(_) => Cause::Own,
            // The error of a proxy that refuses a tunnel has no public type.
            None if error.is_timeout() || reason.starts_with("tunnel error") => Cause::Broken,
            None if error.is_connect() || error.is_builder() || error.is_redirect() => Cause::Own,
            None => Cause::Broken,
        };
        Failure::new(cause, reason, !(error.is_connect() || error.is_builder()))
    }
}

/// The `source` of an `io::Error` leaves out the error that it wraps.
fn behind<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(io) => Some(io.get_ref()?),
        None => error.source(),
    }
}

/// A try that is worth a retry.
#[derive(Clone)]
pub(crate) struct Failed {
    pub retry_after: Duration,
    pub reason: String,
}

impl From<&Answer> for Failed {
    fn from(answer: &Answer) -> Failed {
        let seconds = answer.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        let retry_after = Duration::from_secs(seconds.unwrap_or(0).into());
        Failed { retry_after, reason: format!("status {}", answer.status) }
    }
}

/// A request that can't be built is worth no retry.
impl TryFrom<reqwest::Error> for Failed {
    type Error = crate::Error;

    fn try_from(error: reqwest::Error) -> Result<Failed, crate::Error> {
        if error.is_builder() {
            return Err(error.into());
        }
        Ok(Failed { retry_after: Duration::ZERO, reason: format!("{error:?}") })
    }
}
