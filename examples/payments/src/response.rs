//! Stored responses: the ledger commits one, Onceward stores it, and every retry gets the same bytes.

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue},
    response::Response,
};
use onceward_client::StoredResponse;

/// Makes an HTTP response with exactly these bytes. With `replayed`, an additional header says that an earlier request
/// made them.
pub fn to_http(stored: &StoredResponse, replayed: bool) -> Result<Response, axum::http::Error> {
    let mut response = Response::builder().status(stored.status).body(Body::from(stored.body.clone()))?;
    for (name, value) in &stored.headers {
        let name: HeaderName = name.parse()?;
        response.headers_mut().insert(name, HeaderValue::from_bytes(value.as_bytes())?);
    }
    if replayed {
        response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    Ok(response)
}
