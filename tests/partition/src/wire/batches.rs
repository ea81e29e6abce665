//! Encodes checks, or begins and completions, as one batch request, and maps each line of the response to the outcome
//! of its call.

use onceward_checkers::history::{CallOutcome, ClientCall};
use serde_json::{Value, json};

use super::{ReceiverUrls, outcome, request};
use crate::recorder::Recorder;

/// The response to a batch, as far as it has arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchResponse {
    pub status: u16,
    /// The chunks of the body, each with the time of its arrival on the clock of the history.
    pub chunks: Vec<(u64, Vec<u8>)>,
    /// Whether the body ended normally, instead of breaking off.
    pub is_complete: bool,
}

impl BatchResponse {
    /// Returns an answer that has arrived all at once.
    pub fn complete(status: u16, body: String, at_us: u64) -> BatchResponse {
        BatchResponse { status, chunks: vec![(at_us, body.into_bytes())], is_complete: true }
    }

    /// Reads a response until it ends, breaks off or times out.
    pub(super) async fn read(mut response: reqwest::Response, recorder: &Recorder) -> BatchResponse {
        let (status, mut chunks) = (response.status().as_u16(), Vec::new());
        loop {
            match response.chunk().await {
                Ok(Some(chunk)) => chunks.push((recorder.now_us(), chunk.to_vec())),
                end => return BatchResponse { status, chunks, is_complete: end.is_ok() },
            }
        }
    }

    /// Returns the outcome of each call, and when it became known. `ended_us` is when the client stopped reading.
    pub fn outcomes(&self, calls: &[ClientCall], ended_us: u64) -> Vec<(u64, CallOutcome)> {
        let unexpected =
            |why: &str| CallOutcome::Unexpected { status: self.status, body: format!("{why}: {}", self.text()) };
        let of_all = match self.status {
            200 => match self.outcomes_of_lines(calls) {
                Ok(lines) => {
                    return lines.into_iter().map(|it| it.unwrap_or((ended_us, CallOutcome::Unknown))).collect();
                }
                Err(why) => unexpected(&why),
            },
            503 => CallOutcome::Refused,
            504 => CallOutcome::Unknown,
            _ => unexpected("the whole batch failed"),
        };
        vec![(ended_us, of_all); calls.len()]
    }

    /// Returns the outcome of each call, or `None` if the response broke off before its line. The error says how the
    /// response violates the contract.
    fn outcomes_of_lines(&self, calls: &[ClientCall]) -> Result<Vec<Option<(u64, CallOutcome)>>, String> {
        let (mut outcomes, mut rest) = (vec![None; calls.len()], Vec::new());
        for (at_us, chunk) in &self.chunks {
            rest.extend(chunk);
            while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = rest.drain(..=end).collect();
                let (index, outcome) = read_line(calls, &line)?;
                if outcomes[index].replace((*at_us, outcome)).is_some() {
                    return Err(format!("the index {index} is repeated"));
                }
            }
        }
        match outcomes.iter().position(Option::is_none) {
            Some(index) if self.is_complete => Err(format!("the index {index} is missing")),
            None if !rest.is_empty() => Err("something follows the last line".to_owned()),
            _ => Ok(outcomes),
        }
    }

    fn text(&self) -> String {
        self.chunks.iter().map(|(_, chunk)| String::from_utf8_lossy(chunk)).collect()
    }
}

pub struct Batch {
    pub path: &'static str,
    pub body: String,
}

impl Batch {
    /// Builds a batch. The calls must be either all checks, or all begins and completions.
    pub fn of(targets: &ReceiverUrls, calls: &[ClientCall]) -> Batch {
        let item = |call| match (call, request(targets, call).2) {
            (ClientCall::Begin { .. }, body) => json!({ "begin": body }),
            (ClientCall::Complete { .. }, body) => json!({ "complete": body }),
            (_, body) => json!(body),
        };
        let is_of_keys = matches!(calls, [ClientCall::Begin { .. } | ClientCall::Complete { .. }, ..]);
        let path = if is_of_keys { "/v1/idempotency-batch" } else { "/v1/limits/batch" };
        Batch { path, body: json!({ "requests": calls.iter().map(item).collect::<Vec<_>>() }).to_string() }
    }
}

/// Returns the index of a line, and what it means for that call.
fn read_line(calls: &[ClientCall], bytes: &[u8]) -> Result<(usize, CallOutcome), String> {
    let line: Value = serde_json::from_slice(bytes).map_err(|_| "a line is no JSON")?;
    let index = line["index"].as_u64().and_then(|index| usize::try_from(index).ok());
    let index = index.filter(|index| *index < calls.len()).ok_or(format!("the index {} is foreign", line["index"]))?;
    let status = line["status"].as_u64().and_then(|status| u16::try_from(status).ok()).ok_or("a line has no status")?;
    if line["results"].as_array().is_some_and(|results| !are_about(results, &calls[index])) {
        return Err(format!("the line with the index {index} is about other buckets"));
    }
    Ok((index, outcome(&calls[index], status, &String::from_utf8_lossy(bytes))))
}

fn are_about(results: &[Value], call: &ClientCall) -> bool {
    let asked: Vec<(&str, &str)> = match call {
        ClientCall::Check { items, .. } => items.iter().map(|item| (&*item.policy, &*item.key)).collect(),
        ClientCall::Spend { items, .. } => items.iter().map(|item| (&*item.policy, &*item.key)).collect(),
        _ => unreachable!("only a check has results"),
    };
    let named = results.iter().map(|result| result["policy"].as_str().zip(result["key"].as_str()));
    named.eq(asked.into_iter().map(Some))
}

#[cfg(test)]
mod tests {
    use onceward_checkers::history::{Item, Mode};

    use super::*;

    const ENDED_US: u64 = 9;

    fn calls() -> [ClientCall; 2] {
        ["a", "b"].map(|key| {
            let items = vec![Item { policy: "p".into(), key: key.into(), cost: 1 }];
            ClientCall::Check { items, mode: Mode::Enforce, request_id: None }
        })
    }

    fn line(index: i64, key: &str) -> String {
        let result = json!({ "policy": "p", "key": key, "allowed": true, "limit": 2, "remaining": 1 });
        json!({ "index": index, "status": 200, "allowed": true, "results": [result] }).to_string() + "\n"
    }

    #[test]
    fn batched_check_ends_with_its_line_and_is_unknown_if_the_response_breaks_off() {
        let admitted = outcome(&calls()[0], 200, &line(0, "a"));
        assert!(matches!(admitted, CallOutcome::Answered { .. }));
        let body = line(1, "b") + "{\"index\":0,\"status\":503}\n";
        let (first, second) = (&body[..9], &body[9..body.len() - 1]);
        let chunks = [(1, first), (2, second), (3, "\n")].map(|(at_us, text)| (at_us, text.as_bytes().to_vec()));
        let mut received = BatchResponse { status: 200, chunks: chunks.to_vec(), is_complete: true };
        assert_eq!(received.outcomes(&calls(), ENDED_US), [(3, CallOutcome::Refused), (2, admitted.clone())]);
        received.chunks.pop();
        received.is_complete = false;
        assert_eq!(received.outcomes(&calls(), ENDED_US), [(ENDED_US, CallOutcome::Unknown), (2, admitted)]);
    }

    #[test]
    fn response_without_exactly_one_line_per_check_is_unexpected() {
        for (lines, why) in [
            (vec![line(0, "a")], "the index 1 is missing"),
            (vec![line(0, "a"), line(1, "b"), line(0, "a")], "the index 0 is repeated"),
            (vec![line(0, "a"), line(1, "b"), line(2, "b")], "the index 2 is foreign"),
            (vec![line(-1, "a")], "the index -1 is foreign"),
            (vec![line(1, "a"), line(0, "b")], "the line with the index 1 is about other buckets"),
            (vec![line(0, "a"), line(1, "b"), "{".to_owned()], "something follows the last line"),
            (vec!["\n".to_owned()], "a line is no JSON"),
        ] {
            let outcomes = BatchResponse::complete(200, lines.concat(), 1).outcomes(&calls(), ENDED_US);
            let unexpected = CallOutcome::Unexpected { status: 200, body: format!("{why}: {}", lines.concat()) };
            assert_eq!(outcomes, vec![(ENDED_US, unexpected); 2]);
        }
    }

    #[test]
    fn missing_batch_route_is_unexpected() {
        let (_, first) = BatchResponse::complete(404, String::new(), 1).outcomes(&calls(), ENDED_US).remove(0);
        assert!(matches!(first, CallOutcome::Unexpected { status: 404, .. }));
    }
}
