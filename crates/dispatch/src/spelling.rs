//! Headers with the capitals that their owner gave them. HTTP ignores capitals, but some receivers don't.
//!
//! hyper writes the names of headers in small letters, unless they come from a request that it has read: a proxy can
//! pass on a request as it was spelled. So the names are written into a request, hyper reads it, and its spelling goes
//! to the delivery.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, Response, body::Incoming, http::Extensions, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncWriteExt, duplex};

/// The spelling of these names, for a request. Empty if they have no capitals.
pub(crate) async fn spelling(names: impl Iterator<Item = &str> + Clone) -> Extensions {
    if !names.clone().any(|name| name.bytes().any(|byte| byte.is_ascii_uppercase())) {
        return Extensions::new();
    }
    let mut text = "GET / HTTP/1.1\r\nconnection: close\r\n".to_owned();
    names.for_each(|name| text.extend([name, ": 1\r\n"]));
    text.push_str("\r\n");
    // Boxed, so that deliveries without such names don't carry a server around.
    Box::pin(read(text)).await
}

/// What hyper notes about this request.
async fn read(text: String) -> Extensions {
    let (mut writer, reader) = duplex(text.len());
    let (sender, read) = std::sync::mpsc::sync_channel(1);
    let service = service_fn(|request: Request<Incoming>| {
        let _ = sender.try_send(request.into_parts().0.extensions);
        async { Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())) }
    });
    if writer.write_all(text.as_bytes()).await.is_ok() {
        let mut server = http1::Builder::new();
        // The answer goes nowhere.
        drop(writer);
        let _ =
            server.preserve_header_case(true).half_close(true).serve_connection(TokioIo::new(reader), service).await;
    }
    read.try_recv().unwrap_or_default()
}
