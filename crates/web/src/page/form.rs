//! Parses the URL-encoded forms that browsers submit.

use axum::extract::{FromRequest, Request};
use onceward_core::limits::FieldError;
use onceward_http::{
    call::{read_body_bytes, request_context},
    problem::Problem,
};
use url::form_urlencoded;

/// The largest form. It fits a hundred event types with the longest names, a filter and a template, both as first shown
/// and as submitted.
const FORM_BYTES_MAX: usize = 384 << 10;

/// The name of a field that wraps another field's name and value in query encoding, so that browsers don't alter them.
pub(super) const ENCODED_FIELD: &str = "encoded";

/// The name of the hidden field that holds the form's initial values, so that a save can tell what the user has
/// changed.
pub(super) const ORIGINAL_FIELD: &str = "original";

/// The fields of a form. A field may have several values.
#[derive(Debug, Default)]
pub struct Form(pub Vec<(String, String)>);

impl<S: Send + Sync> FromRequest<S> for Form {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Form, Problem> {
        Form::read(request, FORM_BYTES_MAX).await
    }
}

impl Form {
    pub async fn read(request: Request, bytes_max: usize) -> Result<Form, Problem> {
        let context = request_context(request.extensions());
        let body = read_body_bytes(request.into_body(), bytes_max, context.reserve_body()).await?;
        let fields = |text: &[u8]| form_urlencoded::parse(text).into_owned().collect::<Vec<_>>();
        let decoded = |(name, value): (String, String)| match name == ENCODED_FIELD {
            true => fields(value.as_bytes()),
            false => vec![(name, value)],
        };
        Ok(Form(fields(&body).into_iter().flat_map(decoded).collect()))
    }

    /// Returns the form as it was first shown, or `None` if it doesn't include that.
    pub fn original(&self) -> Option<Form> {
        serde_json::from_str(self.first_value(ORIGINAL_FIELD)).ok().map(Form)
    }

    pub fn values<'f>(&'f self, name: &str) -> impl Iterator<Item = &'f str> {
        self.0.iter().filter(move |(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }

    /// Returns the first value of a field, or an empty string if there is none.
    pub fn first_value(&self, name: &str) -> &str {
        self.values(name).next().unwrap_or_default()
    }
}

/// Builds a query string from these parameters, leaving out the empty ones.
pub fn query_string(parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish()
}

/// Rewrites an error of the API so that it names a form's labels. Each comes with the beginning of its field's name in
/// the API.
pub fn with_labels(problem: Problem, labels: &[(&str, &str)]) -> Problem {
    let describe = |error: &FieldError| {
        let label = labels.iter().find(|(field, _)| error.field.starts_with(field));
        format!("{} {}", label.map_or(error.field.as_str(), |(_, label)| label), error.message)
    };
    match Vec::from_iter(problem.errors.iter().map(describe)).join("; ") {
        detail if detail.is_empty() => problem,
        detail => Problem { detail, ..problem },
    }
}
