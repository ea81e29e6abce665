//! Tests of the S3 client against a mock server, which also acts as the proxy.

use std::sync::{Arc, Mutex};

use futures::TryStreamExt;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use super::Bucket;
use crate::{Location, S3Config};

/// Starts a mock S3 server that passes each request's head, in lower case, to `respond`, and closes the connection
/// after the response. Returns its location and the request heads that it receives.
async fn mock_s3(respond: fn(&str) -> String) -> (Location, Arc<Mutex<Vec<String>>>) {
    let (listener, heads) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Mutex::new(Vec::new())));
    let s3 = S3Config {
        endpoint: Some("http://s3.invalid".to_owned()),
        access_key_id: Some("id".to_owned()),
        secret_access_key: Some("secret".to_owned()),
        proxy: Some(format!("http://{}", listener.local_addr().unwrap())),
        virtual_hosted: true,
        ..S3Config::default()
    };
    let seen = heads.clone();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            for is_tunnel in [true, false] {
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let head = head.to_lowercase();
                let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
                stream.read_exact(&mut vec![0; length.map_or(0, |it| it.parse().unwrap())]).await.unwrap();
                let respond = if is_tunnel { "200 OK\r\n\r\n".to_owned() } else { respond(&head) };
                seen.lock().unwrap().push(head);
                stream.write_all(format!("HTTP/1.1 {respond}").as_bytes()).await.unwrap();
            }
        }
    });
    (Location::open("s3://backups/prefix", &s3).unwrap(), heads)
}

fn http_response(status: &str, body: &str) -> String {
    format!("{status}\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

async fn write(location: &Location) {
    let mut file = location.files.create("folder", "file").await.unwrap();
    file.write("rows".into()).await.unwrap();
    file.finish().await.unwrap();
}

#[tokio::test]
async fn upload_uses_the_proxy_the_virtual_host_and_a_checksum() {
    let (location, heads) = mock_s3(|_| http_response("200 OK", "")).await;
    write(&location).await;
    let heads = heads.lock().unwrap();
    assert!(heads[0].starts_with("connect backups.s3.invalid:80 "), "{heads:?}");
    assert!(heads[1].starts_with("put /prefix/folder/file "), "{heads:?}");
    assert!(heads[1].contains("\r\nx-amz-checksum-sha256: "), "{heads:?}");
}

#[tokio::test]
async fn checksums_are_not_sent_again_after_the_server_rejects_one() {
    let (location, heads) = mock_s3(|head| match head.contains("x-amz-checksum") {
        true => http_response("400 Bad Request", "Unsupported header 'x-amz-checksum-sha256'"),
        false => http_response("200 OK", ""),
    })
    .await;
    write(&location).await;
    write(&location).await;
    assert_eq!(heads.lock().unwrap().iter().filter(|head| head.starts_with("put ")).count(), 3);
}

/// Without an ETag, `object_store` doesn't resume a download itself, just as after its retry timeout.
#[tokio::test]
async fn download_resumes_after_disconnects_as_long_as_it_makes_progress() {
    fn two_bytes(head: &str, until: usize) -> String {
        let range = head.lines().find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-'));
        let from: usize = range.map_or(0, |from| from.parse().unwrap());
        let status = if from == 0 { "200 OK" } else { "206 Partial Content" };
        let (length, body) = (12 - from, &"0123456789ab"[from..until.min(from + 2)]);
        format!("{status}\r\ncontent-range: bytes {from}-11/12\r\ncontent-length: {length}\r\n\r\n{body}")
    }
    let read = async |location: Location| location.files.read("", "file").await?.unwrap().try_collect::<Vec<_>>().await;
    assert_eq!(read(mock_s3(|head| two_bytes(head, 12)).await.0).await.unwrap().concat(), b"0123456789ab");
    assert!(read(mock_s3(|head| two_bytes(head, 4)).await.0).await.is_err());
}

/// Opening a bucket sends no request, so this test contacts no address even if the validation is broken.
#[test]
fn opening_a_bucket_fails_with_missing_credentials_or_invalid_settings() {
    let text = |text: &str| Some(text.to_owned());
    let good = S3Config { access_key_id: text("id"), secret_access_key: text("secret"), ..S3Config::default() };
    assert!(Bucket::open("bucket/a/b/", &good).is_ok());
    for (location, s3, cause) in [
        ("bucket", S3Config::default(), "there are no credentials"),
        ("bucket", S3Config { secret_access_key: None, role: true, ..good.clone() }, "there are no credentials"),
        ("bucket", S3Config { session_token: text("a\nb"), ..good.clone() }, "AWS_SESSION_TOKEN"),
        ("bucket", S3Config { region: text("a b"), ..good.clone() }, "region"),
        ("bucket", S3Config { endpoint: text("127.0.0.1:9000"), ..good.clone() }, "endpoint"),
        ("bucket", S3Config { ca: Some("no-such-file".into()), ..good.clone() }, "no-such-file"),
        ("bucket", S3Config { proxy: text("proxy.example:3128"), ..good.clone() }, "the proxy must be"),
        (
            "bucket",
            S3Config { endpoint: text("http://127.0.0.1"), virtual_hosted: true, ..good.clone() },
            "with a name",
        ),
        ("/prefix", good.clone(), "s3://bucket/prefix"),
        ("bucket/../other", good.clone(), "illegal"),
    ] {
        let refusal = Bucket::open(location, &s3).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(refusal.contains(cause), "{cause}: {refusal}");
    }
}
