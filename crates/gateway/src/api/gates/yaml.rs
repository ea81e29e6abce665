//! An extractor that accepts a gate in YAML as well as in JSON.

use axum::{
    extract::{FromRequest, Request},
    http::header,
};
use bytes::Bytes;
use onceward_http::{
    call::{JsonBody, TextBody},
    problem::{Code, Problem},
};
use onceward_services::bounds::POLICY_BODY_BYTES_MAX;
use onceward_yaml::{YamlNode, find_no_break_space};
use tokio::{sync::Semaphore, task::spawn_blocking};

/// The media types of YAML. RFC 9512 registers the first, and lists the others as deprecated aliases.
const MEDIA_TYPES: [&str; 4] = ["application/yaml", "application/x-yaml", "text/yaml", "text/x-yaml"];

/// The deepest nesting that is parsed. A valid gate has at most eight levels.
const DEPTH_MAX: usize = 16;

/// Lets a node parse only one YAML body at a time, because the tree takes many times the memory of its text.
static PARSE_PERMIT: Semaphore = Semaphore::const_new(1);

/// A request body as JSON, converted from YAML if necessary.
pub struct GateDocument(pub Bytes);

impl<S: Send + Sync> FromRequest<S> for GateDocument {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<GateDocument, Problem> {
        let given = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let given = given.and_then(|value| value.split(';').next()).unwrap_or_default().trim();
        if !MEDIA_TYPES.iter().any(|yaml| given.eq_ignore_ascii_case(yaml)) {
            return Ok(GateDocument(JsonBody::from_request(request, state).await?.0));
        }
        let TextBody(text) = TextBody::from_request(request, state).await?;
        let permit = PARSE_PERMIT.acquire().await;
        let read = spawn_blocking(move || (to_json(&text), permit)).await;
        read.map_err(|_| Problem::unavailable("not applied: the node is stopping"))?.0.map(GateDocument)
    }
}

fn to_json(yaml: &str) -> Result<Bytes, Problem> {
    let invalid = |why| {
        let cause = find_no_break_space(yaml).map(|cause| format!("; {cause}")).unwrap_or_default();
        Problem::invalid(format!("the body is not valid YAML: {why}{cause}"))
    };
    let mut gate = YamlNode::read_with_depth(yaml, DEPTH_MAX).map_err(invalid)?;
    gate.restore_unquoted_templates();
    match gate.to_json() {
        json if json.len() <= POLICY_BODY_BYTES_MAX => Ok(json.into()),
        _ => {
            Err(Problem::new(Code::TooLarge, format!("as JSON, the gate has more than {POLICY_BODY_BYTES_MAX} bytes")))
        }
    }
}
