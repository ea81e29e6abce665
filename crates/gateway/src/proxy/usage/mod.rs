//! Measures how many LLM tokens a call to a language model has used.
//!
//! The [`reader`] finds the usage in a response, among the [`members`] of its JSON. A streamed response reports usage
//! only if the request asks for it. So a [`RequestEditor`] adds `stream_options.include_usage`, and [`events`] removes the
//! extra usage event if the client didn't ask for it. Both edits are applied by an [`edited_body`].
//! [`estimate`] reads the estimate of a long request.

mod edited_body;
mod estimate;
mod events;
mod members;
pub(super) mod reader;

use std::sync::{Arc, OnceLock};

use axum::{body::Body, http::header, response::Response};
use bytes::Bytes;
use edited_body::EditedBody;
pub use estimate::FieldFinder;
use events::UsageEventFilter;
use onceward_gates::{
    request::completions::{BodyEditor, GROWTH_BYTES_MAX, RequestEditor},
    upstreams::UpstreamError,
};
use onceward_http::call::attach_permit;

/// Adds `include_usage` to one request, and remembers whether it had to, so that the response can be filtered to match.
/// The flag stays unset if the request couldn't be parsed.
#[derive(Clone, Default)]
pub struct IncludeUsageInjector(Arc<OnceLock<bool>>);

impl IncludeUsageInjector {
    /// Adds the option to a buffered body. A body that doesn't need it is returned unchanged.
    pub fn edit_buffered(&self, body: Bytes) -> Bytes {
        let mut edited = Vec::with_capacity(body.len() + GROWTH_BYTES_MAX);
        RequestEditor::new(self.0.clone()).edit(&body, &mut edited);
        // The original holds the permits of the budget for large bodies.
        if self.0.get() == Some(&true) { attach_permit(edited.into(), body) } else { body }
    }

    /// Adds the option to a streaming body. The length has to be sent first, so the largest possible one is declared
    /// and the body is padded with spaces.
    pub fn edit_streaming(&self, body: Body, length: Option<u64>) -> Body {
        let length = length.map(|length| length + GROWTH_BYTES_MAX as u64);
        Body::new(EditedBody::new(body, RequestEditor::new(self.0.clone()), length))
    }

    /// Removes the usage event from the response if the client didn't ask for it. Fails if the response is a stream but
    /// the request couldn't be parsed.
    pub fn filter_response(&self, mut response: Response) -> Result<Response, UpstreamError> {
        let kind = response.headers().get(header::CONTENT_TYPE).map(|kind| kind.as_bytes().to_ascii_lowercase());
        match self.0.get() {
            Some(true) if response.status().is_success() => {
                response.headers_mut().remove(header::CONTENT_LENGTH);
                Ok(response.map(|body| Body::new(EditedBody::new(body, UsageEventFilter::default(), None))))
            }
            None if kind.is_some_and(|kind| kind.starts_with(b"text/event-stream")) => Err(UpstreamError::Unmetered),
            _ => Ok(response),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::HttpBody;
    use futures::stream;
    use http_body_util::BodyExt;
    use onceward_gates::request::completions::BackgroundDetector;
    use serde_json::{Value, json};

    use super::*;

    fn in_chunks(text: &str, size: usize) -> Body {
        let chunks: Vec<_> = text.as_bytes().chunks(size).map(Bytes::copy_from_slice).collect();
        Body::from_stream(stream::iter(chunks.into_iter().map(Ok::<_, std::io::Error>)))
    }

    async fn text_of(body: Body) -> String {
        String::from_utf8(body.collect().await.expect("no error").to_bytes().into()).expect("UTF-8")
    }

    /// Returns the JSON that the upstream gets, and whether the option was added. Asserts that both are the same for
    /// any chunking.
    async fn edit(text: &str) -> (Value, Option<bool>) {
        let injector = IncludeUsageInjector::default();
        let read = |text: &[u8]| serde_json::from_slice(text).unwrap_or(Value::Null);
        let whole = (read(&injector.edit_buffered(text.to_owned().into())), injector.0.get().copied());
        for body in [in_chunks(text, 1), in_chunks(text, 7), Body::from(text.to_owned())] {
            let injector = IncludeUsageInjector::default();
            let length = body.size_hint().exact();
            let body = injector.edit_streaming(body, length);
            let (length, sent) = (body.size_hint().exact(), text_of(body).await);
            assert!(length.is_none_or(|length| length == sent.len() as u64), "{text}");
            assert_eq!((read(sent.as_bytes()), injector.0.get().copied()), whole, "{text}");
        }
        whole
    }

    #[tokio::test]
    async fn include_usage_is_added_for_every_spelling_of_a_stream_request() {
        let content = json!([{"content": "\"}], \"stream\": false\\", "stream_options": 1}]);
        let (long, others) = ("n".repeat(500), r#"{"include_usage": false, "Include_Usage": false, "other": [1]}"#);
        for (members, options) in [
            (r#""stream": true"#.to_owned(), json!({})),
            (r#""stream_options": null , "stream" : 1"#.to_owned(), json!({})),
            (format!(r#""str\u0065am":"true","{long}":{{}},"stream_options":{others}"#), json!({"other": [1]})),
            (r#""stream_options":{"include_usage":true},"Stream":true,"STREAM_options":{}"#.to_owned(), json!({})),
            (format!(r#""stream":true,"stream_options":{{"a":"{}"}}"#, long.repeat(20)), json!({})),
        ] {
            for text in
                [format!(r#" {{"messages": {content}, {members}}} "#), format!(r#"{{{members},"messages":{content}}}"#)]
            {
                let mut expected: Value = serde_json::from_str(&text).expect("JSON");
                expected.as_object_mut().expect("an object").remove("STREAM_options");
                expected["stream_options"] = options.clone();
                expected["stream_options"]["include_usage"] = true.into();
                assert_eq!(edit(&text).await, (expected, Some(true)), "{text}");
            }
        }
    }

    #[test]
    fn background_flag_is_detected_in_every_spelling() {
        let may_request_background_mode = |text: &[u8]| {
            let mut bytewise = BackgroundDetector::default();
            let is_found = text.chunks(1).any(|byte| bytewise.push(byte));
            assert_eq!(BackgroundDetector::default().push(text), is_found);
            is_found
        };
        let utf_16: String = r#"{"background":true}"#.chars().flat_map(|letter| [letter, '\0']).collect();
        let twice = r#"{"background":false,"Bac\u212aground" : "yes"}"#;
        for text in [r#"{"background":true}"#, "\u{feff}{\"n\":NaN,\"background\":1}", twice, &utf_16] {
            assert!(may_request_background_mode(text.as_bytes()), "{text}");
        }
        for text in ["", r#"{"background": false}"#, r#"{"background":"opaque"}"#, r#"{"a":{"background":true}}"#] {
            assert!(!may_request_background_mode(text.as_bytes()), "{text}");
        }
    }

    #[tokio::test]
    async fn requests_that_need_no_include_usage_keep_their_meaning() {
        for text in [
            "{}",
            r#"{"stream_options": null, "stream": false, "n": 1e2}"#,
            r#"{"a": {"stream": true}, "stream": null}"#,
            r#"{"stream": true, "stream_options": {"include_usage": true}}"#,
        ] {
            assert_eq!(edit(text).await, (serde_json::from_str(text).expect("JSON"), Some(false)), "{text}");
        }
    }

    #[tokio::test]
    async fn streamed_response_is_rejected_if_the_request_could_not_be_parsed() {
        let utf_16: String = r#"{"stream":true}"#.chars().flat_map(|letter| [letter, '\0']).collect();
        for text in [&utf_16, "\x1f\u{8b}", r#"{"stream": tr"#] {
            assert_eq!(edit(text).await.1, None, "{text}");
        }
        let answer = |kind| Response::builder().header("content-type", kind).body(Body::empty()).expect("valid");
        assert!(IncludeUsageInjector::default().filter_response(answer("text/event-stream")).is_err());
        assert!(IncludeUsageInjector::default().filter_response(answer("application/json")).is_ok());
    }

    #[tokio::test]
    async fn only_the_usage_only_event_is_dropped_from_the_stream() {
        let long = format!(r#"{{"choices":[{{"text":"{}"}}]}}"#, "a".repeat(20_000));
        let kept = [
            r#"{"choices":[],"usage":null}"#,
            &long,
            r#"{"choices":[{}],"usage":{"total_tokens":3}}"#,
            r#"{"error":1,"usage":{}}"#,
        ];
        let kept: String = kept.iter().map(|data| format!(": ping\ndata: {data}\n\n")).collect();
        for usage in ["data: {\"choices\":[],\"usage\":{}}\n\n", "id: 1\ndata:{\"usage\":\ndata:{}}\n\n"] {
            for (newline, size) in [("\n", 1), ("\r\n", 1), ("\r\n", 9), ("\r", 1 << 20)] {
                let text = |usage: &str| format!("{kept}{usage}data: [DONE]\n\nrest").replace('\n', newline);
                let injector = IncludeUsageInjector(Arc::new(true.into()));
                let answer = injector.filter_response(Response::new(in_chunks(&text(usage), size))).expect("a stream");
                assert!(text_of(answer.into_body()).await == text(""), "{usage} {newline:?} {size}");
            }
        }
    }
}
