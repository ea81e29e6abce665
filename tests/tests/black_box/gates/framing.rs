//! Tests of chunked requests, and of protocols that a gate doesn't forward.

use hyper::{Request, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::{net::TcpStream, time::timeout};

use super::{
    WAIT_MAX,
    site::{ANN, Case, GateCluster, cases, exempt, keyed, limited, limited_by_part},
    wire::{LAST_CHUNK, RawConnection, chunk, head},
};
use crate::fixed;

const CHUNKED: &str = "transfer-encoding: chunked";
/// Ends of a chunked body. Servers that take a bare line feed for the end of a line disagree with others on where the
/// next request begins.
const BARE_LINE_FEEDS: [&str; 3] =
    ["0\r\nx-sum: 1\nx-more: 2\r\n\r\n", "0\r\nx-sum: 1\n\r\n\r\n", "0\r\n\nx-sum: 1\r\n\r\n"];
const TRAILERS: &str = "0\r\nx-sum: 1\r\n\r\n";

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        a_bare_line_feed_in_trailers_is_refused_at_a_gate,
        a_bare_line_feed_in_trailers_is_refused_at_the_api_port,
        a_chunked_body_arrives_with_every_method,
        grpc_is_rejected_with_a_status_that_grpc_clients_display,
    ]
}

async fn a_bare_line_feed_in_trailers_is_refused_at_a_gate(site: &GateCluster) {
    let routes = [keyed("/pay"), limited_by_part("/read", "many", "{body.a}"), exempt("/plain")];
    let gate = site.gate("trailers", json!({"routes": routes})).await;
    let headers = [CHUNKED, ANN, &gate.key("k")];
    for path in ["/pay", "/read", "/plain"] {
        let request = format!("POST {path}");
        for end in BARE_LINE_FEEDS {
            let mut client = gate.open(1, &request, &headers, &(chunk("a=1") + end)).await;
            let answer = client.message().await.unwrap();
            assert_eq!(answer.status(), 400, "{path} {end:?}: {answer:?}");
            assert!(client.head().await.is_err(), "the gate closes the connection");
        }
        let passed = gate.send(&request, &headers, &(chunk("a=1") + TRAILERS)).await.expect_status(200);
        assert_eq!(passed.text(), "1", "this is the first complete request to {path}");
    }
}

async fn a_bare_line_feed_in_trailers_is_refused_at_the_api_port(site: &GateCluster) {
    site.policy("trailers", fixed(10)).await;
    let api = site.cluster.api(1);
    let check = head("POST /v1/limits/check HTTP/1.1", &["host: localhost", "content-type: application/json", CHUNKED])
        + &chunk(r#"{"checks": [{"policy": "trailers", "key": "k"}]}"#);
    for (end, status) in BARE_LINE_FEEDS.map(|end| (end, 400)).into_iter().chain([(TRAILERS, 200)]) {
        let mut client = RawConnection::connect(&api.url).await;
        client.write(&format!("{check}{end}")).await;
        assert_eq!(client.message().await.unwrap().status(), status, "{end:?}");
    }
    assert_eq!(api.remaining("trailers", "k").await, 9);
}

async fn a_chunked_body_arrives_with_every_method(site: &GateCluster) {
    let routes = [limited_by_part("/read", "many", "{body.a}"), exempt("/plain")];
    let gate = site.gate("bodies", json!({"routes": routes})).await;
    for path in ["/read", "/plain"] {
        for method in ["GET", "DELETE", "OPTIONS", "PUT"] {
            let (request, body) = (format!("{method} {path}"), chunk("a=") + &chunk(method) + LAST_CHUNK);
            gate.send(&request, &[CHUNKED], &body).await.expect_status(200);
            assert_eq!(gate.upstream.last(path).text(), format!("a={method}"), "{request}");
        }
        gate.send(&format!("GET {path}"), &[], "").await.expect_status(200);
        gate.upstream.last(path).expect_header("transfer-encoding", "");
    }
}

async fn grpc_is_rejected_with_a_status_that_grpc_clients_display(site: &GateCluster) {
    const METHOD: &str = "/shop.Orders/List";
    const EMPTY_MESSAGE: &str = "\0\0\0\0\0";
    let gate = site.gate("grpc", json!({"routes": [limited("/**", "many", "{account}")]})).await;
    let stream = TcpStream::connect(site.cluster.gates()[0].url.strip_prefix("http://").unwrap()).await.unwrap();
    let (mut client, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    for kind in ["application/grpc", "application/grpc+proto"] {
        let request = Request::post(format!("http://{}{METHOD}", gate.host())).header("content-type", kind);
        let request = request.header("te", "trailers").body(EMPTY_MESSAGE.to_owned()).unwrap();
        let answer = timeout(WAIT_MAX, client.send_request(request)).await.unwrap().unwrap();
        let header = |name: &str| answer.headers().get(name).map_or("", |value| value.to_str().unwrap());
        // gRPC's clients read the status only from a response of this type that ends with its head.
        assert!(answer.status() == 200 && header("content-type").starts_with("application/grpc"), "{answer:?}");
        assert!(hyper::body::Body::is_end_stream(answer.body()), "{answer:?}");
        assert!(header("grpc-status") == "12" && header("grpc-message").contains("Envoy"), "{answer:?}");

        let old = gate.send(&format!("POST {METHOD}"), &[ANN, &format!("content-type: {kind}")], EMPTY_MESSAGE).await;
        let old = old.expect_status(415).expect_header("grpc-status", "12");
        assert!(old.header("grpc-message").contains("Envoy"), "{old:?}");
    }
    let other = Request::get(format!("http://{}/", gate.host())).body(String::new()).unwrap();
    assert_eq!(timeout(WAIT_MAX, client.send_request(other)).await.unwrap().unwrap().status(), 505);
    for kind in ["content-type: application/grpc-web+proto", "content-type: application/grpc-web-text"] {
        gate.send(&format!("POST {METHOD}"), &[ANN, kind], EMPTY_MESSAGE).await.expect_status(200);
    }
    assert_eq!(gate.upstream.count(METHOD), 2);
}
