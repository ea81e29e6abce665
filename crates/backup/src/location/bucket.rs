//! Backups in an S3 bucket.

mod object_lock;

use std::{
    env, fmt, mem,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{
    BackoffConfig, GetOptions, GetRange, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    path::Path,
};
use onceward_dispatch::OutboundProxy;
use tokio::runtime::Handle;
use url::Url;

use super::{ByteStream, FileStore, FolderListing, NewFile, http::S3HttpConnector};
use crate::Error;

/// Files are uploaded in parts of this size, one at a time. S3 allows 10,000 parts, so a shard's file can have up to
/// 156 GiB.
const PART_BYTES: usize = 16 << 20;
const REGION_DEFAULT: &str = "us-east-1";
/// A request that fails at once is retried for 15 to 30 s, which gives the S3 server time to restart.
const RETRIES_MAX: usize = 15;
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// No retry begins later than this after the first attempt began. So a request that stalls for a minute each time gets
/// three attempts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(150);

/// The connection settings for S3. They don't implement `Debug`, because they contain a secret.
#[derive(Clone, Default)]
pub struct S3Config {
    /// The URL of the S3 server. The default is Amazon's.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    /// A PEM file with CAs to trust in addition to the public ones and the system's.
    pub ca: Option<PathBuf>,
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<String>,
    pub session_token: Option<String>,
    /// Whether to use the role of the pod, container or machine if no keys are set. A metadata service is contacted
    /// only in that case.
    pub role: bool,
    /// The URL of an HTTP or SOCKS5 proxy.
    pub proxy: Option<String>,
    /// Whether the bucket's name goes into the host name instead of the path.
    pub virtual_hosted: bool,
}

impl S3Config {
    /// Reads the environment variables of the `backup.s3_*` settings, and falls back to the standard `AWS_*` variables.
    pub fn from_env() -> S3Config {
        // A value that comes from a file often ends with a line break.
        let read = |name: &&str| env::var(name).ok().map(|value| value.trim().to_owned()).filter(|it| !it.is_empty());
        let first = |names: &[&str]| names.iter().find_map(read);
        S3Config {
            endpoint: first(&["ONCEWARD_BACKUP__S3_ENDPOINT", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]),
            region: first(&["ONCEWARD_BACKUP__S3_REGION", "AWS_REGION", "AWS_DEFAULT_REGION"]),
            ca: first(&["ONCEWARD_BACKUP__S3_CA", "AWS_CA_BUNDLE"]).map(PathBuf::from),
            access_key_id: first(&["AWS_ACCESS_KEY_ID"]),
            secret_access_key: first(&["AWS_SECRET_ACCESS_KEY"]),
            session_token: first(&["AWS_SESSION_TOKEN"]),
            role: first(&["ONCEWARD_BACKUP__S3_ROLE"]).is_some_and(|value| value == "true"),
            proxy: first(&["ONCEWARD_BACKUP__S3_PROXY"]),
            virtual_hosted: first(&["ONCEWARD_BACKUP__S3_VIRTUAL_HOSTED"]).is_some_and(|value| value == "true"),
        }
    }

    /// Validates the settings and returns a client builder. `object_store` would panic on values that are invalid in a
    /// URL or a header.
    fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, &'static str> {
        let is_printable = |text: &String| text.bytes().all(|byte| byte.is_ascii_graphic());
        if !self.access_key_id.iter().chain(&self.session_token).all(is_printable) {
            return Err("AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN has a space or a character that is not ASCII");
        }
        let mut builder = match (&self.access_key_id, &self.secret_access_key) {
            (Some(id), Some(secret)) => AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret),
            (None, None) if self.role => AmazonS3Builder::from_env(),
            // Without this error, `object_store` would query the machine's metadata service.
            _ => {
                return Err("there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                            ONCEWARD_BACKUP__S3_ROLE=true for the role of this pod or machine");
            }
        };
        if let Some(token) = &self.session_token {
            builder = builder.with_token(token);
        }
        if let Some(region) = &self.region {
            builder = builder.with_region(Some(region).filter(|it| is_valid_name(it)).ok_or("the region is no name")?);
        }
        if let Some(endpoint) = &self.endpoint {
            let url = Url::parse(endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
            let url = url.filter(|url| url.as_str().parse::<hyper::Uri>().is_ok());
            let mut url = url.ok_or("the endpoint must be a URL like https://s3.example.com:9000")?;
            if self.virtual_hosted {
                let host =
                    url.domain().ok_or("a virtual-hosted bucket needs an endpoint with a name, not an address")?;
                let host = format!("{bucket}.{}", host.strip_prefix(&format!("{bucket}.")).unwrap_or(host));
                url.set_host(Some(&host)).map_err(|_| "the name of the bucket doesn't fit into that of a host")?;
            }
            builder = builder.with_endpoint(url.as_str().trim_end_matches('/'));
        }
        Ok(builder.with_bucket_name(bucket).with_virtual_hosted_style_request(self.virtual_hosted))
    }
}

fn is_valid_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

#[derive(Clone)]
pub(super) struct Bucket {
    store: AmazonS3,
    /// A client that sends a checksum with each upload, which a bucket with Object Lock requires.
    store_with_checksums: AmazonS3,
    refuses_checksums: Arc<AtomicBool>,
    http: S3HttpConnector,
    region: String,
    name: String,
    prefix: Path,
}

impl Bucket {
    /// Creates the clients for `location`, which is `bucket` or `bucket/prefix`.
    pub(super) fn open(location: &str, s3: &S3Config) -> Result<Bucket, Error> {
        let refused = |why: &dyn fmt::Display| Error::Refused(format!("s3://{location}: {why}"));
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        if !is_valid_name(name) {
            return Err(refused(&"it must be like s3://bucket/prefix"));
        }
        let prefix = Path::parse(prefix).map_err(|error| refused(&error))?;
        let builder = s3.builder(name).map_err(|why| refused(&why))?;
        let region = builder.get_config_value(&AmazonS3ConfigKey::Region).unwrap_or_else(|| REGION_DEFAULT.to_owned());
        let builder = builder.with_region(&region);
        let no_proxy = || refused(&"the proxy must be like http://proxy.example:3128 or socks5://proxy.example:1080");
        let proxy = s3.proxy.as_deref().map(|url| OutboundProxy::parse(url).ok_or_else(no_proxy)).transpose()?;
        let http = S3HttpConnector::new(s3.ca.as_deref(), proxy).map_err(|why| refused(&why))?;
        let backoff = BackoffConfig { init_backoff: BACKOFF_MIN, max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT };
        // Not every S3 server supports bulk deletes.
        let builder = builder.with_http_connector(http.clone()).with_retry(retry).with_disable_bulk_delete(true);
        let store_with_checksums =
            builder.clone().with_checksum_algorithm(Checksum::SHA256).build().map_err(|error| refused(&error))?;
        let store = builder.build().map_err(|error| refused(&error))?;
        Ok(Bucket {
            store,
            store_with_checksums,
            refuses_checksums: Arc::default(),
            http,
            region,
            name: name.to_owned(),
            prefix,
        })
    }

    /// Sends the first request of an upload with a checksum. If the server rejects checksums, it retries without one,
    /// and later uploads omit it too.
    async fn begin_upload<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        send: impl Fn(AmazonS3) -> F,
    ) -> object_store::Result<T> {
        if self.refuses_checksums.load(Ordering::Relaxed) {
            return send(self.store.clone()).await;
        }
        let is_about_checksums =
            |text: String| text.to_lowercase().contains("checksum") || text.contains("NotImplemented");
        match send(self.store_with_checksums.clone()).await {
            Err(error) if is_about_checksums(error.to_string()) => {
                let sent = send(self.store.clone()).await.map_err(|_| error)?;
                self.refuses_checksums.store(true, Ordering::Relaxed);
                Ok(sent)
            }
            sent => sent,
        }
    }

    /// Streams a file from the byte offset `from`. Returns `None` if the file doesn't exist.
    async fn download(&self, path: &Path, from: u64) -> Result<Option<ByteStream>, Error> {
        let options = GetOptions { range: (from > 0).then_some(GetRange::Offset(from)), ..GetOptions::default() };
        let (bucket, path) = (self.clone(), path.clone());
        match self.store.get_opts(&path, options).await {
            Ok(object) => Ok(Some(object.into_stream().map_err(move |error| bucket.store_error(&path, error)).boxed())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.store_error(&path, error)),
        }
    }

    fn path(&self, parts: &[&str]) -> Path {
        parts.iter().filter(|part| !part.is_empty()).fold(self.prefix.clone(), |path, part| path.join(*part))
    }

    fn store_error(&self, path: &Path, error: impl fmt::Display) -> Error {
        Error::Store { location: format!("s3://{}/{path}", self.name), detail: error.to_string() }
    }
}

#[async_trait]
impl FileStore for Bucket {
    async fn list(&self, folder: &str) -> Result<FolderListing, Error> {
        let path = self.path(&[folder]);
        let listed =
            self.store.list_with_delimiter(Some(&path)).await.map_err(|error| self.store_error(&path, error))?;
        let name = |path: &Path| path.filename().map(str::to_owned);
        Ok(FolderListing {
            folders: listed.common_prefixes.iter().filter_map(name).collect(),
            files: listed.objects.iter().filter_map(|object| Some((name(&object.location)?, object.size))).collect(),
        })
    }

    /// MinIO lists a folder as long as it has old versions of deleted files.
    async fn is_deleted(&self, folder: &str) -> bool {
        self.list(folder).await.is_ok_and(|listed| listed.files.is_empty())
    }

    async fn read(&self, folder: &str, name: &str) -> Result<Option<ByteStream>, Error> {
        let path = self.path(&[folder, name]);
        let Some(parts) = self.download(&path, 0).await? else { return Ok(None) };
        let download = ResumableDownload { bucket: self.clone(), path, parts, offset: 0, failures: 0 };
        Ok(Some(stream::try_unfold(download, ResumableDownload::next_chunk).boxed()))
    }

    async fn create(&self, folder: &str, name: &str) -> Result<Box<dyn NewFile>, Error> {
        let path = self.path(&[folder, name]);
        Ok(Box::new(Upload {
            bucket: self.clone(),
            path,
            unsent: Vec::new(),
            unsent_bytes: 0,
            total_bytes: 0,
            multipart: MultipartUploadGuard(None),
        }))
    }

    async fn is_any_locked(&self, folder: &str, names: &[String]) -> Result<bool, Error> {
        self.has_locked_file(names.iter().map(|name| self.path(&[folder, name])).collect()).await
    }

    async fn remove(&self, folder: &str, name: &str) -> Result<(), Error> {
        let path = self.path(&[folder, name]);
        match self.store.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.store_error(&path, error)),
        }
    }
}

/// A download that resumes after a broken connection at any time. `object_store` itself resumes only within
/// [`RETRY_TIMEOUT`] of the start.
struct ResumableDownload {
    bucket: Bucket,
    path: Path,
    parts: ByteStream,
    offset: u64,
    /// The number of connection failures since the last byte arrived.
    failures: u8,
}

impl ResumableDownload {
    const FAILURES_MAX: u8 = 3;

    async fn next_chunk(mut self) -> Result<Option<(Bytes, ResumableDownload)>, Error> {
        loop {
            match self.parts.try_next().await {
                Ok(None) => return Ok(None),
                Ok(Some(part)) => {
                    (self.offset, self.failures) = (self.offset + part.len() as u64, 0);
                    return Ok(Some((part, self)));
                }
                Err(error) if self.failures == ResumableDownload::FAILURES_MAX => return Err(error),
                Err(error) => {
                    self.failures += 1;
                    self.parts = self.bucket.download(&self.path, self.offset).await?.ok_or(error)?;
                }
            }
        }
    }
}

struct Upload {
    bucket: Bucket,
    path: Path,
    unsent: Vec<Bytes>,
    unsent_bytes: usize,
    total_bytes: u64,
    /// The multipart upload, which is started only once the file fills a part.
    multipart: MultipartUploadGuard,
}

/// A multipart upload in progress, if there is one. It is aborted on drop.
struct MultipartUploadGuard(Option<Box<dyn MultipartUpload>>);

impl Upload {
    fn take_unsent(&mut self) -> PutPayload {
        self.unsent_bytes = 0;
        mem::take(&mut self.unsent).into_iter().collect()
    }

    async fn send_part(&mut self) -> object_store::Result<()> {
        let part = self.take_unsent();
        if let Some(upload) = &mut self.multipart.0 {
            return upload.put_part(part).await;
        }
        let (path, part) = (&self.path, &part);
        let begin = |store: AmazonS3| async move {
            let mut multipart = MultipartUploadGuard(None);
            multipart.0.insert(store.put_multipart(path).await?).put_part(part.clone()).await?;
            Ok(multipart)
        };
        self.multipart = self.bucket.begin_upload(begin).await?;
        Ok(())
    }

    async fn finish_upload(&mut self) -> object_store::Result<()> {
        let (is_empty, rest) = (self.unsent_bytes == 0, self.take_unsent());
        let Some(upload) = &mut self.multipart.0 else {
            let (path, rest) = (&self.path, &rest);
            return self
                .bucket
                .begin_upload(|store| async move { store.put(path, rest.clone()).await.map(drop) })
                .await;
        };
        if !is_empty {
            upload.put_part(rest).await?;
        }
        match upload.complete().await {
            Ok(_) => {}
            // If the response to a completion is lost, its retry may find the upload gone, and the file there.
            Err(error @ object_store::Error::NotFound { .. }) => {
                if !self.bucket.store.head(&self.path).await.is_ok_and(|file| file.size == self.total_bytes) {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
        self.multipart.0 = None;
        Ok(())
    }
}

#[async_trait]
impl NewFile for Upload {
    async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        self.total_bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            // Some S3 servers require all parts but the last to have the same size.
            let fitting = bytes.split_to(bytes.len().min(PART_BYTES - self.unsent_bytes));
            self.unsent_bytes += fitting.len();
            self.unsent.push(fitting);
            if self.unsent_bytes == PART_BYTES {
                self.send_part().await.map_err(|error| self.bucket.store_error(&self.path, error))?;
            }
        }
        Ok(())
    }

    async fn finish(mut self: Box<Self>) -> Result<(), Error> {
        self.finish_upload().await.map_err(|error| self.bucket.store_error(&self.path, error))
    }
}

impl Drop for MultipartUploadGuard {
    /// Aborts an unfinished upload, because S3 keeps its parts until it is completed or aborted.
    fn drop(&mut self) {
        if let (Some(mut multipart), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(async move { multipart.abort().await });
        }
    }
}

#[cfg(test)]
mod tests;
