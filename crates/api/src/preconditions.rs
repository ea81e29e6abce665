//! Conditional writes of policies (RFC 9110, 13.1). A policy's `ETag` is its revision in quotes.

use axum::{
    extract::FromRequestParts,
    http::{
        HeaderName,
        header::{ETAG, IF_MATCH, IF_NONE_MATCH},
        request::Parts,
    },
};
use onceward_core::system::WriteCondition;
use onceward_http::{
    json::truncate_for_error,
    problem::{Problem, RequestPart},
};

const TAGS_MAX: usize = 16;

/// An extractor for the condition in the `If-Match` or `If-None-Match` header.
pub struct Precondition(pub Option<WriteCondition>);

impl<S: Sync> FromRequestParts<S> for Precondition {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Precondition, Problem> {
        let joined = |name: HeaderName| {
            let values = parts.headers.get_all(name).iter().map(|it| String::from_utf8_lossy(it.as_bytes()));
            values.map(String::from).reduce(|all, value| format!("{all},{value}"))
        };
        let condition = parse(joined(IF_MATCH).as_deref(), joined(IF_NONE_MATCH).as_deref())
            .map_err(|why| Problem::invalid(why).with_request_part(RequestPart::Header))?;
        Ok(Precondition(condition))
    }
}

fn parse(if_match: Option<&str>, if_none_match: Option<&str>) -> Result<Option<WriteCondition>, String> {
    // A proxy that compresses a response makes its tag weak, and a shell may drop the quotes.
    let revision = |tag: &str| tag.trim().trim_start_matches("W/").trim_matches('"').parse().ok();
    match (if_match, if_none_match) {
        (None, None) => Ok(None),
        (None, Some("*")) => Ok(Some(WriteCondition::Absent)),
        (_, Some(_)) => Err("If-None-Match must be *, and can't be sent with If-Match".to_owned()),
        (Some("*"), None) => Ok(Some(WriteCondition::Present)),
        (Some(tags), None) => match tags.split(',').map(revision).collect::<Option<Vec<u64>>>() {
            Some(revisions) if revisions.len() <= TAGS_MAX => Ok(Some(WriteCondition::Revisions(revisions))),
            _ => Err(format!(
                "If-Match must be * or up to {TAGS_MAX} ETags like \"7\", not {}",
                truncate_for_error(tags)
            )),
        },
    }
}

pub(crate) fn etag_header(revision: u64) -> [(HeaderName, String); 1] {
    [(ETAG, format!("\"{revision}\""))]
}

#[test]
fn weak_and_unquoted_etags_are_accepted() {
    for tags in [r#""7""#, r#"W/"7""#, "7", r#" "7" "#] {
        assert_eq!(parse(Some(tags), None), Ok(Some(WriteCondition::Revisions(vec![7]))), "{tags}");
    }
    assert_eq!(parse(Some(r#""7", "8""#), None), Ok(Some(WriteCondition::Revisions(vec![7, 8]))));
    for (if_match, if_none_match) in [(Some(""), None), (Some("a"), None), (None, Some("7")), (Some("7"), Some("*"))] {
        assert!(parse(if_match, if_none_match).is_err(), "{if_match:?} {if_none_match:?}");
    }
}
