//! Limits the length and the rate of log lines about peers.

use std::collections::HashMap;
use std::net::IpAddr;

use onceward_core::cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{LOG_EVERY, LOG_PEERS_MAX, REFUSAL_TEXT_BYTES_MAX};

/// The peer and the kind of event that a log line is about. Each is rate-limited separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum LogSubject {
    /// An inbound connection from this address was rejected.
    Caller(IpAddr),
    /// This node could not reach another one.
    Unreachable(NodeId),
    /// This node dialled another one, and one of them refused the other.
    Refused(NodeId),
}

/// A rate limiter for log lines, which allows one per subject in each [`LOG_EVERY`].
#[derive(Default)]
pub(crate) struct LogLimiter {
    last: Mutex<HashMap<LogSubject, Instant>>,
}

impl LogLimiter {
    pub fn should_log(&self, subject: LogSubject) -> bool {
        self.should_log_at(Instant::now(), subject)
    }

    fn should_log_at(&self, now: Instant, subject: LogSubject) -> bool {
        let mut last = self.last.lock();
        if last.len() >= LOG_PEERS_MAX {
            last.retain(|_, logged| now - *logged < LOG_EVERY);
        }
        match last.get(&subject) {
            Some(logged) if now - *logged < LOG_EVERY => false,
            None if last.len() >= LOG_PEERS_MAX => false,
            Some(_) | None => {
                last.insert(subject, now);
                true
            }
        }
    }
}

/// Makes a text from or for a peer safe for one log line: replaces its control characters, and truncates it to
/// [`REFUSAL_TEXT_BYTES_MAX`].
pub(crate) fn sanitize(text: &str) -> String {
    let mut end = text.len().min(REFUSAL_TEXT_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_is_logged_once_per_interval_and_memory_is_bounded() {
        let limiter = LogLimiter::default();
        let now = Instant::now();
        let first = LogSubject::Unreachable(NodeId(1));
        assert!(limiter.should_log_at(now, first));
        assert!(!limiter.should_log_at(now, first));
        assert!(limiter.should_log_at(now, LogSubject::Refused(NodeId(1))));
        for last_octets in 0..=u16::MAX {
            let [third, fourth] = last_octets.to_be_bytes();
            limiter.should_log_at(now, LogSubject::Caller(IpAddr::from([10, 0, third, fourth])));
        }
        assert_eq!(limiter.last.lock().len(), LOG_PEERS_MAX);
        assert!(limiter.should_log_at(now + LOG_EVERY, first));
    }

    #[test]
    fn sanitize_truncates_at_a_char_boundary_and_removes_line_breaks() {
        assert_eq!(sanitize("no\nway"), "no way");
        let long = "é".repeat(REFUSAL_TEXT_BYTES_MAX);
        assert!(sanitize(&long).len() <= REFUSAL_TEXT_BYTES_MAX && sanitize(&long).ends_with('é'));
    }
}
