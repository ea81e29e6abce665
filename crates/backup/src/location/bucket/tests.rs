//! Tests of the S3 client against a mock server, which also acts as the proxy.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::TryStreamExt;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use super::{Bucket, PART_BYTES};
use crate::{Location, S3Config};

/// Instead of this response, the mock server sends nothing, and lets a minute pass on Tokio's clock.
const STALL: &str = "stall";

/// Starts a mock S3 server that passes each request's head, in lower case, to `respond`, and closes the connection
/// after the response. Returns its location and the request heads that it receives.
async fn mock_s3(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> (Location, Arc<Mutex<Vec<String>>>) {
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
                if respond == STALL {
                    tokio::time::pause();
                    tokio::time::advance(Duration::from_secs(61)).await;
                    tokio::time::resume();
                    // Wait until the client hangs up.
                    _ = stream.read_u8().await;
                    break;
                }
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

fn s3_error(status: &str, code: &str) -> String {
    http_response(status, &format!("<Error><Code>{code}</Code></Error>"))
}

/// Responds like a bucket without versions, whose folders have a manifest and two shards.
fn healthy_bucket(head: &str) -> String {
    let line = head.lines().next().unwrap();
    let file = |name| {
        format!(
            "<Contents><Key>prefix/folder/{name}</Key><Size>4</Size><LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    let files = ["manifest.json", "shard-00.rows", "shard-01.rows"].map(file).concat();
    http_response(
        "200 OK",
        &match line.split(' ').next().unwrap() {
            "get" if line.contains("list-type") => format!("<ListBucketResult>{files}</ListBucketResult>"),
            "get" => "rows".to_owned(),
            "post" => "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>".to_owned(),
            _ => String::new(),
        },
    )
}

async fn write_in_parts(location: &Location) -> Result<(), crate::Error> {
    let mut file = location.files.create("folder", "large").await?;
    file.write(vec![0; PART_BYTES].into()).await?;
    file.finish().await
}

#[tokio::test]
async fn every_kind_of_request_is_retried_after_a_transient_failure() {
    let broken_off = "200 OK\r\ncontent-length: 4\r\n\r\n".to_owned();
    for failure in
        [STALL.to_owned(), s3_error("500 Error", "InternalError"), s3_error("400 Bad", "RequestTimeout"), broken_off]
    {
        let failed = Mutex::new(HashSet::new());
        let (location, heads) = mock_s3(move |head| {
            let is_first = failed.lock().unwrap().insert(head.lines().next().unwrap().to_owned());
            if is_first { failure.clone() } else { healthy_bucket(head) }
        })
        .await;
        write(&location).await;
        write_in_parts(&location).await.unwrap();
        assert_eq!(location.files.list("folder").await.unwrap().files.len(), 3);
        let read = location.files.read("folder", "file").await.unwrap().unwrap();
        assert_eq!(read.try_collect::<Vec<_>>().await.unwrap().concat(), b"rows");
        location.files.remove("folder", "file").await.unwrap();
        assert_eq!(heads.lock().unwrap().iter().filter(|head| !head.starts_with("connect ")).count(), 2 * 7);
    }
}

#[tokio::test]
async fn a_permanent_error_is_not_retried() {
    let (location, heads) = mock_s3(|_| s3_error("400 Bad", "InvalidArgument")).await;
    assert!(location.files.list("").await.is_err());
    assert_eq!(heads.lock().unwrap().iter().filter(|head| head.starts_with("get ")).count(), 1);
}

#[tokio::test]
async fn a_completion_that_finds_no_upload_succeeds_only_if_the_file_is_there() {
    for (size, succeeds) in [(PART_BYTES, true), (4, false)] {
        let (location, _) = mock_s3(move |head| match head {
            _ if head.starts_with("post ") && head.contains("?uploadid=") => s3_error("404 Not Found", "NoSuchUpload"),
            _ if head.starts_with("head ") => format!("200 OK\r\nconnection: close\r\ncontent-length: {size}\r\n\r\n"),
            _ => healthy_bucket(head),
        })
        .await;
        assert_eq!(write_in_parts(&location).await.is_ok(), succeeds);
    }
}

#[tokio::test]
async fn a_backup_is_deleted_only_if_all_its_files_are_known_to_be_unlocked() {
    let until = |time| format!("x-amz-object-lock-retain-until-date: {time}\r\n");
    let hold = |state| format!("x-amz-object-lock-legal-hold: {state}\r\n");
    // The lock of the last file, the subresource that the credentials may not read, and whether the backup is deleted.
    for (has_versions, lock, denied, deleted) in [
        (true, until("2001-01-01T12:00:01.000Z"), "none", Some(false)),
        (true, until("soon"), "none", Some(false)),
        (true, until("2001-01-01T11:59:59.000Z") + &hold("ON"), "none", Some(false)),
        (true, until("2001-01-01T11:59:59.000Z") + &hold("OFF"), "none", Some(true)),
        (true, String::new(), "none", Some(true)),
        (true, String::new(), "retention", None),
        (true, String::new(), "legal-hold", None),
        (false, String::new(), "retention", Some(true)),
    ] {
        let case = format!("{has_versions} {lock} {denied}");
        let (location, heads) = mock_s3(move |head| match head {
            _ if head.starts_with("head ") && has_versions => {
                let lock = if head.contains("shard-01") { &lock } else { "" };
                http_response(
                    &format!("200 OK\r\n{lock}x-amz-version-id: 1\r\ndate: Mon, 01 Jan 2001 12:00:00 GMT"),
                    "",
                )
            }
            _ if head.contains(&format!("{denied}=")) => s3_error("403 Forbidden", "AccessDenied"),
            _ if head.contains("retention=") => s3_error("400 Bad", "InvalidRequest"),
            _ if head.contains("legal-hold=") => s3_error("501 Not Implemented", "NotImplemented"),
            _ => healthy_bucket(head),
        })
        .await;
        assert_eq!(location.delete_unless_locked("folder").await.ok(), deleted, "{case}");
        let deletions = heads.lock().unwrap().iter().filter(|head| head.starts_with("delete ")).count();
        assert_eq!(deletions, if deleted == Some(true) { 3 } else { 0 }, "{case}");
    }
}

#[tokio::test]
async fn a_folder_that_has_only_deleted_files_is_not_listed() {
    let (location, _) = mock_s3(|head| {
        let folder = "<CommonPrefixes><Prefix>prefix/20270131T020000Z-1f0c9a7e-5b2d41/</Prefix></CommonPrefixes>";
        match (head.contains("list-type"), head.contains("5b2d41")) {
            (true, false) => http_response("200 OK", &format!("<ListBucketResult>{folder}</ListBucketResult>")),
            (true, true) => http_response("200 OK", "<ListBucketResult></ListBucketResult>"),
            (false, _) => s3_error("404 Not Found", "NoSuchKey"),
        }
    })
    .await;
    assert_eq!(location.files.list("").await.unwrap().folders.len(), 1);
    assert!(location.list().await.unwrap().is_empty());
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
