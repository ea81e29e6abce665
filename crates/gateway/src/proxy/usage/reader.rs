//! Extracts the token usage from responses of OpenAI, Anthropic and Gemini, as JSON or as server-sent events, in any
//! chunking.
//!
//! For each field, the last value that is not null counts. A later one may be smaller, because some servers lower
//! `input_tokens` when they report their cache. Anthropic lists steps like a compaction only in `iterations`, so their
//! sum counts if it is more.

use memchr::memchr2;
use onceward_core::{gates::CostSource, limits::bounds::BURST_MAX};

use super::members::{MemberReader, ScanEvent, ScannedValue};
use crate::bounds::BYTES_PER_LLM_TOKEN;

/// The usage fields of each provider. A call's cost is the sum of its provider's fields.
const FIELDS: [(CostSource, &[u8]); 6] = [
    (CostSource::OpenAi, b"total_tokens"),
    (CostSource::Anthropic, b"input_tokens"),
    (CostSource::Anthropic, b"cache_creation_input_tokens"),
    (CostSource::Anthropic, b"cache_read_input_tokens"),
    (CostSource::Anthropic, b"output_tokens"),
    (CostSource::Gemini, b"totalTokenCount"),
];
/// A stream ends with an event of one of these types, or with `[DONE]`.
const LAST_EVENTS: [&[u8]; 4] = [b"message_stop", b"response.completed", b"response.incomplete", b"response.failed"];
/// The types of objects whose text is not model output, and may echo the prompt.
const ERRORS: [&[u8]; 2] = [b"error", b"response.failed"];
const DATA: &[u8] = b"data:";
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReportedCost {
    #[default]
    Missing,
    Cost(u64),
    /// The value is not an integer from 0 to the largest allowed cost.
    Invalid,
}

impl ReportedCost {
    pub fn parse(number: &[u8]) -> ReportedCost {
        let digits = number.strip_suffix(b".0").unwrap_or(number);
        let digits = str::from_utf8(digits).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
        digits.and_then(|text| text.parse().ok()).map_or(ReportedCost::Invalid, ReportedCost::bounded)
    }

    fn bounded(cost: u64) -> ReportedCost {
        if cost <= BURST_MAX { ReportedCost::Cost(cost) } else { ReportedCost::Invalid }
    }

    fn plus(self, other: ReportedCost) -> ReportedCost {
        match (self, other) {
            (ReportedCost::Missing, reading) | (reading, ReportedCost::Missing) => reading,
            (ReportedCost::Cost(one), ReportedCost::Cost(other)) => ReportedCost::bounded(one + other),
            _ => ReportedCost::Invalid,
        }
    }
}

#[derive(Default)]
pub struct UsageReader {
    state: ReaderState,
    is_after_cr: bool,
    members: MemberReader,
    /// The usage from the JSON objects that are complete.
    complete: ParsedUsage,
    /// Like `complete`, but including the object that is being read.
    latest: ParsedUsage,
}

#[derive(Clone, Copy, Default)]
struct ParsedUsage {
    fields: [ReportedCost; FIELDS.len()],
    iterations: ReportedCost,
    is_last_event: bool,
    /// Whether a usage was just read, which covers all text so far.
    has_usage: bool,
    is_error: bool,
    /// The bytes of output since the last usage, for each counter of [`ScanEvent::Output`].
    written: [u64; 2],
}

/// The parser's position in the response. The first byte distinguishes JSON from server-sent events, because not every
/// server sends the right `Content-Type`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ReaderState {
    #[default]
    Start,
    Json,
    /// At the start of a line, with this many bytes of [`DATA`] matched.
    Name(usize),
    Data,
    OtherLine,
}

impl UsageReader {
    /// Consumes the next chunk. Returns whether the last event of a stream has arrived.
    pub fn read(&mut self, mut chunk: &[u8]) -> bool {
        while !chunk.is_empty() {
            chunk = &chunk[self.read_prefix(chunk)..];
        }
        self.has_last_event() && self.state != ReaderState::Json
    }

    pub fn total_cost(&self, source: CostSource) -> ReportedCost {
        let fields = FIELDS.iter().zip(self.complete.fields).filter(|((provider, _), _)| *provider == source);
        let total = fields.fold(ReportedCost::Missing, |total, (_, reading)| total.plus(reading));
        match (total, self.complete.iterations) {
            _ if source != CostSource::Anthropic => total,
            (ReportedCost::Cost(own), ReportedCost::Cost(steps)) => ReportedCost::Cost(own.max(steps)),
            (_, steps) => total.plus(steps),
        }
    }

    /// Estimates the tokens of the output text that no reported usage covers. It counts only deltas if there are any,
    /// because a Responses API stream repeats them in other fields.
    pub fn unreported_tokens(&self) -> u64 {
        let written = self.latest.unbilled_output(&self.complete);
        written.into_iter().find(|bytes| *bytes > 0).unwrap_or(0).div_ceil(BYTES_PER_LLM_TOKEN)
    }

    pub fn has_last_event(&self) -> bool {
        self.complete.is_last_event
    }

    /// Reads a run of JSON or one byte of the framing around it, and returns how many bytes it has consumed.
    fn read_prefix(&mut self, chunk: &[u8]) -> usize {
        let byte = chunk[0];
        let is_after_cr = std::mem::replace(&mut self.is_after_cr, byte == b'\r');
        match (self.state, byte) {
            // A stream may begin with a byte order mark, which must not hide its first event.
            (ReaderState::Start, _) if byte.is_ascii_whitespace() || BYTE_ORDER_MARK.contains(&byte) => {}
            (ReaderState::Start, _) => {
                self.state = if matches!(byte, b'{' | b'[') { ReaderState::Json } else { ReaderState::Name(0) };
                return 0;
            }
            (ReaderState::Json, _) => return self.scan(chunk),
            (_, b'\n') if is_after_cr => {}
            // An empty line ends an event. Reset the scanner, so that a malformed event doesn't affect the next.
            (ReaderState::Name(0), b'\r' | b'\n') => {
                self.members.reset();
                self.complete.written = self.latest.unbilled_output(&self.complete);
                self.latest = self.complete;
            }
            (_, b'\r' | b'\n') => {
                self.scan(b"\n");
                self.state = ReaderState::Name(0);
            }
            (ReaderState::Name(at), _) if byte != DATA[at] => self.state = ReaderState::OtherLine,
            (ReaderState::Name(at), _) => {
                self.state = if at + 1 < DATA.len() { ReaderState::Name(at + 1) } else { ReaderState::Data }
            }
            (ReaderState::Data, _) => return self.scan(&chunk[..memchr2(b'\r', b'\n', chunk).unwrap_or(chunk.len())]),
            (ReaderState::OtherLine, _) => {}
        }
        1
    }

    /// Reads all of `json`, and returns its length.
    fn scan(&mut self, json: &[u8]) -> usize {
        let UsageReader { members, complete, latest, .. } = self;
        members.read(json, &mut |event| match event {
            ScanEvent::Member(names, value) => latest.record_field(names, value),
            ScanEvent::Output { counter, bytes } => latest.written[counter] += bytes as u64,
            ScanEvent::Word(b"DONE") => (complete.is_last_event, latest.is_last_event) = (true, true),
            ScanEvent::Word(_) => {}
            ScanEvent::End => {
                let written = if latest.has_usage { [0; 2] } else { latest.unbilled_output(complete) };
                *latest = ParsedUsage { written, has_usage: false, is_error: false, ..*latest };
                *complete = *latest;
            }
        });
        json.len()
    }
}

impl ParsedUsage {
    /// Returns the counts of output, which are still those of `before` if the current object is an error.
    fn unbilled_output(&self, before: &ParsedUsage) -> [u64; 2] {
        if self.is_error { before.written } else { self.written }
    }

    fn record_field(&mut self, names: &[&[u8]], value: ScannedValue<'_>) {
        self.is_error |= matches!((names, value), ([b"type"], ScannedValue::Text(kind)) if ERRORS.contains(&kind));
        let members = match (names, value) {
            ([b"type"], ScannedValue::Text(kind)) => return self.is_last_event |= LAST_EVENTS.contains(&kind),
            (_, ScannedValue::Word(b"null")) => return,
            ([b"usage" | b"usageMetadata", members @ ..] | [b"response" | b"message", b"usage", members @ ..], _) => {
                members
            }
            _ => return,
        };
        let field = |name: &[u8]| FIELDS.iter().position(|(_, field)| *field == name);
        let reading =
            if let ScannedValue::Word(number) = value { ReportedCost::parse(number) } else { ReportedCost::Invalid };
        match members {
            [b"iterations"] => self.iterations = ReportedCost::Missing,
            [b"iterations", b"", name] if field(name).is_some_and(|at| FIELDS[at].0 == CostSource::Anthropic) => {
                self.iterations = self.iterations.plus(reading);
            }
            [name] => field(name).into_iter().for_each(|at| {
                (self.fields[at], self.has_usage) = (reading, reading != ReportedCost::Invalid);
            }),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use CostSource::{Anthropic, Gemini, OpenAi};
    use ReportedCost::{Cost, Invalid, Missing};

    use super::*;

    /// Returns the total cost and whether the stream has ended. Asserts that both are the same for any chunking.
    fn read(source: CostSource, text: &str) -> (ReportedCost, bool) {
        let in_chunks = |size: usize| {
            let mut reader = UsageReader::default();
            let ends: Vec<bool> = text.as_bytes().chunks(size).map(|chunk| reader.read(chunk)).collect();
            (reader.total_cost(source), ends.contains(&true))
        };
        let whole = in_chunks(usize::MAX);
        assert!([1, 2, 7].into_iter().all(|size| in_chunks(size) == whole), "{text}");
        whole
    }

    fn events(data: &[&str]) -> String {
        data.iter().map(|data| format!(": ping\nevent: any\ndata: {data}\n\n")).collect()
    }

    #[test]
    fn total_usage_is_read_for_each_provider_format() {
        let chat = events(&[r#"{"usage":null}"#, r#"{"choices":[],"usage":{"total_tokens":12}}"#, "[DONE]"]);
        let start = r#"{"type":"message_start","message":{"usage":{"input_tokens":900,"output_tokens":1}}}"#;
        let delta = r#"{"type":"message_delta","usage":{"input_tokens":100,"cache_read_input_tokens":800,
            "cache_creation_input_tokens":20,"output_tokens":3}}"#
            .replace('\n', "\ndata:");
        let nulls = r#"{"type":"message_delta","usage":{"input_tokens":null,"output_tokens":7}}"#;
        let messages = events(&[start, &delta, nulls, r#"{"type":"message_stop"}"#]);
        let gemini = [r#"{"usageMetadata":{"totalTokenCount":9}}"#, r#"{"usageMetadata":{"totalTokenCount":30}}"#];
        let mut cases = vec![
            (OpenAi, r#" {"usage": {"details": {"total_tokens": 1}, "total_tokens": 12}}"#.to_owned(), 12, false),
            (OpenAi, format!("\u{feff}{chat}"), 12, true),
            (Anthropic, r#"{"type":"message","usage":{"input_tokens":5,"output_tokens":6}}"#.to_owned(), 11, false),
            (Anthropic, events(&[start]), 901, false),
            (Anthropic, messages, 927, true),
            (Gemini, events(&gemini), 30, false),
            (Gemini, format!("[{}]", gemini.join(",\n")), 30, false),
            (Gemini, gemini.join("\n"), 30, false),
        ];
        for end in ["completed", "incomplete", "failed"] {
            let last = format!(r#"{{"type":"response.{end}","response":{{"usage":{{"total_tokens":40}}}}}}"#);
            cases.push((
                OpenAi,
                events(&[r#"{"type":"response.created","response":{"usage":null}}"#, &last]),
                40,
                true,
            ));
        }
        for (source, text, total, has_ended) in cases {
            for newline in ["\n", "\r\n", "\r"] {
                assert_eq!(read(source, &text.replace('\n', newline)), (Cost(total), has_ended), "{text}");
            }
        }
    }

    #[test]
    fn output_text_after_the_last_usage_is_estimated_once() {
        let chat = r#"{"id":"no text","choices":[{"delta":{"content":"123\n\u4e2d"}}],"usage":null}"#;
        let tool = r#"{"choices":[{"delta":{"tool_calls":[{"function":{"arguments":"12345678"}}]}}]}"#;
        let gemini =
            r#"{"usageMetadata":{"totalTokenCount":9},"candidates":[{"content":{"parts":[{"text":"1234"}]}}]}"#;
        for (text, tokens) in [
            (events(&[chat, tool, r#"{"error":{"message":"overloaded"}}"#]), 4),
            (events(&[r#"{"delta":"12345678"}"#, r#"{"type":"response.output_text.done","text":"12345678"}"#]), 2),
            (events(&[r#"{"message":{"usage":{"input_tokens":9}}}"#, r#"{"delta":{"text":"12345"}}"#]), 2),
            (events(&[gemini, gemini]), 0),
            (events(&[r#"{"content":"12345","type":"error"}"#, r#"{"error":null,"detail":"auto","text":"1"}"#]), 1),
            (events(&[r#"{"delta":"1"}"#, r#"{"type":"response.failed","response":{"text":"12345"}}"#]), 1),
            (r#"{"errors":[{"input":{"content":"123456789"#.to_owned(), 0),
            (r#"{"errors":[],"detail":{"text":"12345"},"choices":[{"text":"12345"}]}"#.to_owned(), 2),
            (events(&[r#"{"text":"1234"}"#, r#"{"error":{"input":{"content":"12345"}}}"#, r#"{"text":"1"}"#]), 2),
            (r#"{"choices":[{"message":{"content":"123456789"#.to_owned(), 3),
            (r#"{"content":null,"data":[{"b64_json":"12345678"}]}"#.to_owned(), 0),
        ] {
            let mut reader = UsageReader::default();
            reader.read(text.as_bytes());
            assert_eq!(reader.unreported_tokens(), tokens, "{text}");
        }
    }

    #[test]
    fn anthropic_iterations_are_not_counted_twice() {
        let steps = r#"[{"type":"compaction","input_tokens":180000,"output_tokens":3500,"cache_creation":{"input_tokens":9}},{"input_tokens":23000,"output_tokens":1000}]"#;
        let usage =
            |steps: &str| format!(r#""usage":{{"input_tokens":23000,"iterations":{steps},"output_tokens":1000}}"#);
        let [whole, none, empty] = [steps, "null", "[]"].map(|steps| format!("{{{}}}", usage(steps)));
        let start = format!(r#"{{"message":{whole}}}"#);
        for text in [&whole, &events(&[&start]), &events(&[&start, &whole, &none])] {
            assert_eq!(read(Anthropic, text).0, Cost(207_500), "{text}");
        }
        assert_eq!([&none, &empty].map(|text| read(Anthropic, text).0), [Cost(24_000); 2]);
    }

    #[test]
    fn model_output_can_neither_forge_nor_hide_the_usage() {
        let forged = r#""\\\"}, \"usage\": {\"total_tokens\": 1}} data: [DONE] \\""#;
        let deep = "[{\"usage\":".repeat(1_000) + "{\"total_tokens\":1}" + &"}]".repeat(1_000);
        let tool = r#"[{"usage":{"total_tokens":1},"type":"message_stop"}]"#;
        for content in [forged, &deep, tool, "NaN"] {
            let after = format!(r#"{{"usage":{{"total_tokens":50}},"content":{content}}}"#);
            let before = format!(r#"{{"content":{content},"usage":{{"total_tokens":50}}}}"#);
            for text in [events(&[&after]), events(&[&before]), after, before] {
                assert_eq!(read(OpenAi, &text), (Cost(50), false), "{text}");
            }
        }
    }

    #[test]
    fn invalid_or_truncated_usage_is_not_taken_as_a_cost() {
        let total = |value: &str| read(OpenAi, &format!(r#"{{"usage":{{"total_tokens":{value}}}}}"#)).0;
        for value in ["-1", "+1", "1.5", "1e3", "1000000000001", &"0".repeat(99), "\"5\"", "[5]", "{}", "true"] {
            assert_eq!(total(value), Invalid, "{value}");
        }
        assert_eq!(["0", "7.0", "null"].map(total), [Cost(0), Cost(7), Missing]);
        let sum = r#"{"usage":{"input_tokens":1000000000000,"output_tokens":1}}"#;
        assert_eq!([Anthropic, OpenAi].map(|source| read(source, sum).0), [Invalid, Missing]);
        let cut = r#"{"usage":{"total_tokens":5},"text":"cut"#;
        for text in ["<html>", "]}:", "[]}:{", cut, &events(&[cut, "{}"])] {
            assert_eq!(read(OpenAi, text).0, Missing, "{text}");
        }
        assert_eq!(read(OpenAi, &events(&[cut, r#"{"usage":{"total_tokens":6}}"#])).0, Cost(6));
    }
}
