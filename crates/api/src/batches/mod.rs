//! What batches of checks and of idempotency keys share: their list, a bound on their requests, and a response in lines
//! of JSON.

pub(crate) mod lines;
pub(crate) mod permits;

use onceward_http::json::{Elements, Field, FromJson, Validator};

use crate::bounds::BATCH_REQUESTS_MAX;

const _: () = assert!(BATCH_REQUESTS_MAX == 1_000, "the schemas and messages of both routes name this number");

/// Reads the field `requests`. `allowed` describes it.
pub(crate) fn requests<T: for<'de> FromJson<'de>>(
    validator: &mut Validator,
    field: Field<Elements<T, BATCH_REQUESTS_MAX>>,
    allowed: &str,
) -> Option<Vec<Field<T>>> {
    let requests = validator.required(field, || "requests".to_owned(), allowed)?;
    let count = requests.count;
    let requests = requests.all().filter(|requests| !requests.is_empty());
    if requests.is_none() {
        validator.refuse("requests", format!("must be {allowed}, not of {count}"));
    }
    requests
}
