//! Calls to other APIs that take an `Idempotency-Key`.

use std::time::Duration;

use http_body_util::BodyExt;
use reqwest::{
    Request,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue},
};

use crate::{Answer, Error, calls::Tries, multipart, new_id, transport::Failed};

/// How long an API may take to answer once, unless the request has a timeout of its own.
const ANSWER_MAX: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Calls any API that takes an `Idempotency-Key`, and retries with the same key and bytes until a response is final.
///
/// 409, 425, 429 and 5xx are retried unless they are replays, and so is a lost connection. The request keeps its own
/// key and its own timeout, which counts for each try. A body that is a stream is read into memory first.
pub async fn send_once(http: &reqwest::Client, mut request: Request, deadline: Duration) -> Result<Answer, Error> {
    let key = HeaderValue::from_str(&new_id()).expect("hex digits are a header");
    request.headers_mut().entry("idempotency-key").or_insert(key);
    buffer_body(&mut request).await?;
    let timeout = request.timeout().copied().unwrap_or(ANSWER_MAX);
    let mut tries = Tries::new(deadline, BACKOFF_MAX, 1);
    loop {
        let request = request.try_clone().expect("the body is in memory");
        let exchange = async { Answer::read(http.execute(request).await?).await };
        let failed = match tokio::time::timeout(tries.left().min(timeout), exchange).await {
            Ok(Ok(answer)) if is_final(&answer) => return Ok(answer),
            Ok(Ok(answer)) => Failed::from(&answer),
            Ok(Err(error)) => Failed::try_from(error)?,
            Err(_) => Failed { retry_after: Duration::ZERO, reason: "no answer in time".to_owned() },
        };
        tries.back_off(failed).await?;
    }
}

fn is_final(answer: &Answer) -> bool {
    let is_replay = answer.headers.get("idempotent-replayed").is_some_and(|value| value != "false");
    is_replay
        || match answer.status {
            409 => matches!(answer.refusal().code.as_str(), "indeterminate" | "answer_not_kept"),
            425 | 429 | 500.. => false,
            _ => true,
        }
}

/// Reads a stream into memory. A form gets a boundary that depends only on its content, so that a job that runs twice
/// sends the same bytes.
async fn buffer_body(request: &mut Request) -> Result<(), Error> {
    let Some(stream) = request.body_mut().take_if(|body| body.as_bytes().is_none()) else { return Ok(()) };
    let mut body = stream.collect().await?.to_bytes();
    if let Some(drawn) = multipart::boundary(request.headers()) {
        let parts = multipart::split(&body, drawn);
        let boundary = multipart::digest(&parts);
        let kind = request.headers()[CONTENT_TYPE].to_str().unwrap_or_default().replace(drawn, &boundary);
        body = parts.join(format!("--{boundary}").as_bytes()).into();
        request.headers_mut().insert(CONTENT_TYPE, kind.parse().expect("it was a header, and has gained hex digits"));
        request.headers_mut().remove(CONTENT_LENGTH);
    }
    *request.body_mut() = Some(body.into());
    Ok(())
}
