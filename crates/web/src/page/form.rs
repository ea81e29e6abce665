//! Forms, as browsers send them.

use axum::extract::{FromRequest, Request};
use onceward_http::{
    call::{context, read_whole},
    problem::Problem,
};
use url::form_urlencoded;

/// Enough for a hundred event types with the longest names, a filter and a template, as they were shown and as they are
/// sent.
const FORM_BYTES_MAX: usize = 384 << 10;

/// The value of this field is another field with its value, written as a query.
pub(super) const ENCODED: &str = "encoded";

/// This hidden field has the others as they were first shown, so that a save can tell what the person has changed.
pub(super) const ORIGINAL: &str = "original";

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
        let context = context(request.extensions());
        let body = read_whole(request.into_body(), bytes_max, &context.frontend).await?;
        let fields = |text: &[u8]| form_urlencoded::parse(text).into_owned().collect::<Vec<_>>();
        let decoded = |(name, value): (String, String)| match name == ENCODED {
            true => fields(value.as_bytes()),
            false => vec![(name, value)],
        };
        Ok(Form(fields(&body).into_iter().flat_map(decoded).collect()))
    }

    /// Returns the form as it was first shown. A page of an older node doesn't say.
    pub fn original(&self) -> Option<Form> {
        serde_json::from_str(self.one(ORIGINAL)).ok().map(Form)
    }

    pub fn all<'f>(&'f self, name: &str) -> impl Iterator<Item = &'f str> {
        self.0.iter().filter(move |(found, _)| found == name).map(|(_, value)| value.as_str())
    }

    pub fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }

    /// The value of a field; empty if there is none.
    pub fn one(&self, name: &str) -> &str {
        self.all(name).next().unwrap_or_default()
    }
}

/// The query with these parameters, without the empty ones.
pub fn query(parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish()
}
