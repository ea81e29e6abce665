//! Tests of nodes with TLS: whom a client trusts, and what counts as an outage.

use std::{
    assert_matches, fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use axum::{Router, body::Body, extract::Request, http::StatusCode};
use onceward_client::{Error, Onceward, middleware::RateLimit, testing::FakeCluster};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::aws_lc_rs::default_provider,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};
use tower::ServiceExt;

const WAIT_MAX: Duration = Duration::from_secs(100);

fn file(name: &str, content: &str) -> PathBuf {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::write(&path, content).unwrap();
    path
}

/// Makes a key and a certificate with openssl, and returns the certificate's path. Without an `issuer`, it is a CA.
fn certificate(name: &str, issuer: Option<&Path>) -> PathBuf {
    let (path, mut openssl) = (file(&format!("{name}.crt"), ""), Command::new("openssl"));
    openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj".split(' '));
    openssl.arg(format!("/CN={name}")).arg("-out").arg(&path).arg("-keyout").arg(path.with_extension("key"));
    if let Some(ca) = issuer {
        openssl.arg("-CA").arg(ca).arg("-CAkey").arg(ca.with_extension("key"));
        openssl.args(["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]);
    }
    let output = openssl.output().expect("openssl is installed");
    assert!(output.status.success(), "{output:?}");
    path
}

/// Serves the fake cluster over TLS, with a certificate from `ca`, and returns the URL.
async fn serve_tls(cluster: &FakeCluster, ca: &Path) -> String {
    let path = certificate("node", Some(ca));
    let chain = vec![CertificateDer::from_pem_file(&path).unwrap()];
    let key = PrivateKeyDer::from_pem_file(path.with_extension("key")).unwrap();
    let config = ServerConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions();
    let config = config.unwrap().with_no_client_auth().with_single_cert(chain, key);
    let (acceptor, fake) = (TlsAcceptor::from(Arc::new(config.unwrap())), cluster.url.replace("http://", ""));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (accepted, fake) = (acceptor.accept(listener.accept().await.unwrap().0), fake.clone());
            tokio::spawn(async {
                copy_bidirectional(&mut accepted.await?, &mut TcpStream::connect(fake).await?).await
            });
        }
    });
    url
}

/// Returns the status of a request whose limit fails open in an outage.
async fn status(onceward: &Onceward) -> u16 {
    let limit = RateLimit::new(onceward, "api").key(|_| Some("ann".to_owned())).fail_open(true).timeout(WAIT_MAX);
    let app = Router::new().fallback(async || ()).layer(limit);
    app.oneshot(Request::new(Body::empty())).await.unwrap().status().as_u16()
}

#[tokio::test]
async fn ca_is_trusted_only_by_its_own_client_and_a_wrong_one_never_fails_open() {
    let (cluster, ca) = (FakeCluster::start().await.unwrap(), certificate("right", None));
    let [right, other] = [&ca, &certificate("other", None)].map(|path| fs::read_to_string(path).unwrap());
    cluster.limit("api", 0);
    let plain = Onceward::new([serve_tls(&cluster, &ca).await]).unwrap();
    let right = plain.clone().with_ca(file("bundle.pem", &(other.clone() + &right))).unwrap();
    let wrong = plain.clone().with_ca(file("bundle.pem", &other)).unwrap();
    for (onceward, expected) in [(&right, 429), (&wrong, 503), (&plain, 503), (&right, 429)] {
        assert_eq!(status(onceward).await, expected);
    }
}

#[test]
fn ca_without_a_certificate_or_with_an_http_client_is_an_error() {
    let (new, valid) = (|| Onceward::new(["https://127.0.0.1:1"]).unwrap(), certificate("valid", None));
    let http = || reqwest::Client::builder().tls_certs_only([]).build().unwrap();
    for result in [
        new().with_ca(valid.join("missing")),
        new().with_ca(file("empty.pem", "")),
        new().with_ca(valid.with_extension("key")),
        new().with_ca(file("broken.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")),
        new().with_http(http()).with_ca(&valid),
    ] {
        assert_matches!(result, Err(Error::Refused { code, .. }) if code == "invalid_ca");
    }
    assert!(std::panic::catch_unwind(|| new().with_ca(&valid).map(|it| it.with_http(http()))).is_err());
}

#[tokio::test]
async fn proxy_that_reaches_no_node_is_an_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = reqwest::Proxy::all(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    tokio::spawn(axum::serve(listener, Router::new().fallback(async || StatusCode::BAD_GATEWAY)).into_future());
    let http = reqwest::Client::builder().proxy(proxy).tls_certs_only([]).build().unwrap();
    assert_eq!(status(&Onceward::new(["https://127.0.0.1:1"]).unwrap().with_http(http)).await, 200);
}
