//! Describes the rate-limit headers of a check's response in the OpenAPI document.

use onceward_http::openapi::add_response_header;
use utoipa::{Modify, PartialSchema, openapi::RefOr};

/// The numeric headers, each with its description for the OpenAPI document.
const NUMERIC_HEADERS: [(&str, &str); 3] = [
    (
        "RateLimit-Limit",
        "the capacity of one policy: on a 429 the one with the longest wait, otherwise the one with the \
         smallest remaining/limit",
    ),
    ("RateLimit-Remaining", "whole tokens that are left for the same policy"),
    (
        "RateLimit-Reset",
        "the Unix time at which its bucket is full again, or the seconds until then (http.reset_format = \"delta\"); \
         absent for a key with a `deny` override",
    ),
];
const STRUCTURED_HEADERS: [(&str, &str); 2] = [
    ("RateLimit-Policy", "the quota q and the window w in seconds of each policy: \"api\";q=20;w=10"),
    (
        "RateLimit",
        "the remaining tokens r of each policy, and the seconds t until it has more (0 if its bucket is full): \
         \"api\";r=19;t=1;a=19;w=1",
    ),
];

/// Adds the rate-limit headers to the OpenAPI document, for the responses that carry the results of a check.
pub(crate) struct RateLimitHeaderDocs;

impl Modify for RateLimitHeaderDocs {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let check = document.paths.paths.get_mut("/v1/limits/check").and_then(|item| item.post.as_mut());
        let responses = &mut check.expect("the document describes checks").responses.responses;
        for status in ["200", "429", "503"] {
            let Some(RefOr::T(response)) = responses.get_mut(status) else { continue };
            for (name, description) in NUMERIC_HEADERS {
                add_response_header(response, name, u64::schema(), description);
            }
            for (name, description) in STRUCTURED_HEADERS {
                add_response_header(response, name, String::schema(), description);
            }
        }
    }
}
