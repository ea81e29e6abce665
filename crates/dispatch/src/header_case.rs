//! Preserves the case of an endpoint's custom header names. HTTP ignores case, but some receivers don't.
//!
//! hyper writes header names in lower case, unless the request has the extension in which hyper's server records their
//! original case for proxies. So this module writes the names into a dummy request, has hyper parse it, and attaches
//! the resulting extension to the delivery.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, Response, body::Incoming, http::Extensions, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncWriteExt, duplex};

/// Returns request extensions that make hyper write `names` in their original case. They are empty if all names are
/// lower-case.
pub(crate) async fn header_case_extensions(names: impl Iterator<Item = &str> + Clone) -> Extensions {
    if !names.clone().any(|name| name.bytes().any(|byte| byte.is_ascii_uppercase())) {
        return Extensions::new();
    }
    let mut text = "GET / HTTP/1.1\r\nconnection: close\r\n".to_owned();
    names.for_each(|name| text.extend([name, ": 1\r\n"]));
    text.push_str("\r\n");
    // Boxed, so that other deliveries don't carry an HTTP server's state in their futures.
    Box::pin(parse_request_extensions(text)).await
}

/// Parses `text` with hyper's server, and returns the request's extensions, which record the case of its header names.
async fn parse_request_extensions(text: String) -> Extensions {
    let (mut writer, reader) = duplex(text.len());
    let (sender, read) = std::sync::mpsc::sync_channel(1);
    let service = service_fn(|request: Request<Incoming>| {
        let _ = sender.try_send(request.into_parts().0.extensions);
        async { Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())) }
    });
    if writer.write_all(text.as_bytes()).await.is_ok() {
        let mut server = http1::Builder::new();
        // The response is not needed.
        drop(writer);
        let _ =
            server.preserve_header_case(true).half_close(true).serve_connection(TokioIo::new(reader), service).await;
    }
    read.try_recv().unwrap_or_default()
}
