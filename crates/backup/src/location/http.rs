//! The HTTP client through which the S3 library sends its requests. The library does the retrying, and this client
//! reports each transient failure in a form that the library retries.

use std::{
    error::Error,
    io,
    iter::successors,
    net::IpAddr,
    path::Path,
    task::{Context, Poll},
    time::Duration,
};

use async_trait::async_trait;
use futures::{future::BoxFuture, stream};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::{Method, Uri, body::Incoming};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect},
    rt::{TokioExecutor, TokioIo},
};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
        HttpResponseBody, HttpService,
    },
};
use onceward_dispatch::OutboundProxy;
use onceward_tls::TrustRoots;
use tokio::{net::TcpStream, time::timeout};
use tower::Service;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for sending a request and receiving the response headers, and again for each frame of the response body.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The size limit for a response that is not a download. A page of a listing has at most about 2 MiB.
const BUFFERED_BYTES_MAX: usize = 16 << 20;
/// S3's codes for transient errors that come with a 4xx status.
const TRANSIENT_CODES: [&str; 3] = ["RequestTimeout", "IncompleteBody", "OperationAborted"];

#[derive(Debug, Clone)]
pub(super) struct S3HttpConnector(Client<HttpsConnector<Dialer>, HttpRequestBody>);

impl S3HttpConnector {
    /// Creates a client that trusts the default CAs and those in the file `ca`.
    pub(super) fn new(ca: Option<&Path>, proxy: Option<OutboundProxy>) -> Result<S3HttpConnector, String> {
        let tls = TrustRoots::WithDefaults.client_config_with_file("its CAs", ca)?;
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        Ok(S3HttpConnector(
            Client::builder(TokioExecutor::new()).build(HttpsConnector::from((Dialer { tcp, proxy }, tls))),
        ))
    }
}

#[derive(Debug, Clone)]
struct Dialer {
    tcp: connect::HttpConnector,
    proxy: Option<OutboundProxy>,
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let (Dialer { mut tcp, proxy }, host) = (self.clone(), to.host().unwrap_or_default().to_owned());
        Box::pin(async move {
            let Some(proxy) = proxy.filter(|_| !is_metadata_address(&host)) else { return Ok(tcp.call(to).await?) };
            // Give the port explicitly, because a tunnel defaults to 443.
            let port = to.port_u16().unwrap_or(if to.scheme_str() == Some("http") { 80 } else { 443 });
            let tunnel = timeout(CONNECT_TIMEOUT, proxy.tunnel(format!("https://{host}:{port}").parse()?)).await?;
            Ok(TokioIo::new(tunnel.map_err(|error| format!("the proxy {proxy:?}: {error}"))?))
        })
    }
}

/// Returns whether `host` is in an address range of the cloud metadata services. These requests must bypass the proxy,
/// which would get the credentials of its own machine.
fn is_metadata_address(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.segments().starts_with(&[0xfd00, 0xec2]),
        Err(_) => false,
    }
}

impl HttpConnector for S3HttpConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for S3HttpConnector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|it| it == "list-type=2"));
        let is_download = request.method() == Method::GET && !is_listing;
        let response = timeout(READ_TIMEOUT, self.0.request(request)).await.map_err(|error| transient(&error))?;
        let (mut head, body) = response.map_err(|error| transient(&error))?.into_parts();
        // `object_store` passes a response's extensions on to its caller, but not the headers.
        head.extensions.insert(head.headers.clone());
        let body = with_read_timeout(body);
        if is_download && head.status.is_success() {
            return Ok(HttpResponse::from_parts(head, body));
        }
        // `object_store` resumes a download that breaks off, but retries no other response once it has the headers.
        let body = Limited::new(body, BUFFERED_BYTES_MAX).collect().await;
        let body = body.map_err(|error| transient(&*error))?.to_bytes();
        if head.status.is_client_error() {
            let text = String::from_utf8_lossy(&body);
            if TRANSIENT_CODES.iter().any(|code| text.contains(&format!("<Code>{code}</Code>"))) {
                return Err(transient(&io::Error::other(format!("{}: {text}", head.status))));
            }
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

fn with_read_timeout(body: Incoming) -> HttpResponseBody {
    HttpResponseBody::new(StreamBody::new(stream::try_unfold(body, |mut body| async move {
        let frame = timeout(READ_TIMEOUT, body.frame()).await.map_err(|error| transient(&error))?;
        let frame = frame.transpose().map_err(|error| transient(&error))?;
        Ok::<_, HttpError>(frame.map(|frame| (frame, body)))
    })))
}

/// Converts an error, and appends its chain of causes, which the HTTP client's own message omits. `object_store` retries
/// this kind of error whatever the method, and all our requests are safe to retry.
fn transient(error: &(dyn Error + 'static)) -> HttpError {
    let causes: Vec<String> = successors(Some(error), |&error| error.source()).map(ToString::to_string).collect();
    HttpError::new(HttpErrorKind::Request, io::Error::other(causes.join(": ")))
}

#[test]
fn only_metadata_service_addresses_bypass_the_proxy() {
    let hosts = ["169.254.170.2", "[fd00:ec2::23]", "10.0.0.1", "[fd00::1]", "s3.example.com"];
    assert_eq!(hosts.map(is_metadata_address), [true, true, false, false, false]);
}
