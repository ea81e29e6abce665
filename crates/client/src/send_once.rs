//! Calls third-party APIs that accept an `Idempotency-Key`, with safe retries.

use std::time::Duration;

use http_body_util::BodyExt;
use reqwest::{
    Request, Response,
    header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue},
};

use crate::{Answer, Error, calls::RetryState, multipart, new_id, transport::RetryableError};

/// The timeout of one try, unless the request has its own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// An HTTP response whose body is raw bytes.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BinaryAnswer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// Calls any API that takes an `Idempotency-Key`, and retries with the same key and bytes until a response is final.
///
/// It retries after a lost connection, and after 409, 425, 429 and 5xx unless they are replays, and honours
/// `Retry-After`. If the request has its own key or timeout, those are used, and the timeout applies to each try. A
/// streaming body is read into memory first.
///
/// A final response whose body is no text gives [`Error::Unavailable`], because the request may have taken effect.
/// [`send_once_binary`] returns any body.
pub async fn send_once(http: &reqwest::Client, request: Request, deadline: Duration) -> Result<Answer, Error> {
    let (text, bytes) = send_with_retries(http, request, deadline).await?;
    if text.body.contains(char::REPLACEMENT_CHARACTER) && text.body.as_bytes() != bytes {
        let why = format!("the API has responded with {}, but not with text: use send_once_binary", text.status);
        return Err(Error::Unavailable(why));
    }
    Ok(text)
}

/// Like [`send_once`], for an API that may respond with a file or in a binary format.
pub async fn send_once_binary(
    http: &reqwest::Client,
    request: Request,
    deadline: Duration,
) -> Result<BinaryAnswer, Error> {
    let (Answer { status, headers, .. }, body) = send_with_retries(http, request, deadline).await?;
    Ok(BinaryAnswer { status, headers, body })
}

/// Returns the response as reqwest decodes it to text, and the raw bytes of its body.
async fn read_response(response: Response) -> reqwest::Result<(Answer, Vec<u8>)> {
    let (head, body) = hyper::Response::from(response).into_parts();
    let bytes = body.collect().await?.to_bytes();
    Ok((Answer::read(hyper::Response::from_parts(head, bytes.clone()).into()).await?, bytes.into()))
}

async fn send_with_retries(
    http: &reqwest::Client,
    mut request: Request,
    deadline: Duration,
) -> Result<(Answer, Vec<u8>), Error> {
    let key = HeaderValue::from_str(&new_id()).expect("hex digits are a header");
    request.headers_mut().entry("idempotency-key").or_insert(key);
    buffer_body(&mut request).await?;
    let timeout = request.timeout().copied().unwrap_or(RESPONSE_TIMEOUT);
    let mut tries = RetryState::new(deadline, BACKOFF_MAX, 1);
    loop {
        let request = request.try_clone().expect("the body is in memory");
        let exchange = async { read_response(http.execute(request).await?).await };
        let failed = match tokio::time::timeout(tries.time_left().min(timeout), exchange).await {
            Ok(Ok(answer)) if is_final_response(&answer.0) => return Ok(answer),
            Ok(Ok((answer, _))) => RetryableError::from(&answer),
            Ok(Err(error)) => RetryableError::try_from(error)?,
            Err(_) => RetryableError { retry_after: Duration::ZERO, reason: "no answer in time".to_owned() },
        };
        tries.back_off(failed).await?;
    }
}

fn is_final_response(answer: &Answer) -> bool {
    let is_replay = answer.headers.get("idempotent-replayed").is_some_and(|value| value != "false");
    is_replay
        || match answer.status {
            409 => matches!(answer.error_body().code.as_str(), "indeterminate" | "answer_not_kept"),
            425 | 429 | 500.. => false,
            _ => true,
        }
}

/// Reads a streaming body into memory. A multipart form gets a boundary that is derived from its content, so that a job
/// that runs twice sends the same bytes.
async fn buffer_body(request: &mut Request) -> Result<(), Error> {
    let Some(stream) = request.body_mut().take_if(|body| body.as_bytes().is_none()) else { return Ok(()) };
    let mut body = stream.collect().await?.to_bytes();
    if let Some(random_boundary) = multipart::boundary(request.headers()) {
        let parts = multipart::split(&body, random_boundary);
        let boundary = multipart::digest(&parts);
        let kind = request.headers()[CONTENT_TYPE].to_str().unwrap_or_default().replace(random_boundary, &boundary);
        body = parts.join(format!("--{boundary}").as_bytes()).into();
        request.headers_mut().insert(CONTENT_TYPE, kind.parse().expect("it was a header, and has gained hex digits"));
        request.headers_mut().remove(CONTENT_LENGTH);
    }
    *request.body_mut() = Some(body.into());
    Ok(())
}
