//! Finds out whether S3's Object Lock protects a backup.
//!
//! S3 doesn't refuse to delete a locked file. It hides the file behind a delete marker, so no restore finds it. So the
//! lock is read before a deletion, from the headers of `HeadObject`. S3 silently omits those headers for credentials
//! that may not read them, which only `GetObjectRetention` and `GetObjectLegalHold` reveal.
//!
//! See <https://docs.aws.amazon.com/AmazonS3/latest/userguide/object-lock-managing.html>.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use hyper::{HeaderMap, Method, Request, StatusCode};
use jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use object_store::{
    GetOptions, ObjectStore,
    aws::AwsAuthorizer,
    client::{HttpRequestBody, HttpService},
    path::Path,
    signer::Signer,
};
use tokio::time::sleep;

use super::{BACKOFF_MAX, Bucket};
use crate::Error;

const CONCURRENT_READS: usize = 8;
/// `object_store` has no call for the permission checks, so it doesn't retry them either.
const PERMISSION_CHECK_RETRIES: u8 = 3;

impl Bucket {
    /// Returns whether any of the files is locked. Fails if that can't be known.
    pub(super) async fn has_locked_file(&self, paths: Vec<Path>) -> Result<bool, Error> {
        let mut paths = paths.into_iter();
        let Some(first) = paths.next() else { return Ok(false) };
        let headers = self.head(&first).await?;
        // Only a bucket with versions can have locks.
        if !headers.contains_key("x-amz-version-id") {
            return Ok(false);
        }
        if is_locked(&headers) {
            return Ok(true);
        }
        self.check_permission(&first, "retention").await?;
        self.check_permission(&first, "legal-hold").await?;
        let locks = stream::iter(paths).map(|path| async move { self.head(&path).await.map(|it| is_locked(&it)) });
        locks.buffered(CONCURRENT_READS).try_any(|is_locked| async move { is_locked }).await
    }

    async fn head(&self, path: &Path) -> Result<HeaderMap, Error> {
        let found = self.store.get_opts(path, GetOptions { head: true, ..GetOptions::default() }).await;
        Ok(found.map_err(|error| self.store_error(path, error))?.extensions.remove().unwrap_or_default())
    }

    /// Checks that the credentials may read a file's `retention` or `legal-hold`. An error like "there is no such
    /// lock" or "not implemented" passes.
    async fn check_permission(&self, path: &Path, subresource: &str) -> Result<(), Error> {
        // A presigned URL is the library's only way to get a file's URL. The request is signed in its headers instead,
        // because some policies forbid presigned URLs.
        let url = self.store.signed_url(Method::GET, path, Duration::from_secs(1)).await;
        let mut url = url.map_err(|error| self.store_error(path, error))?;
        url.set_query(Some(&format!("{subresource}=")));
        let request = Request::get(url.as_str()).body(HttpRequestBody::empty());
        let mut request = request.map_err(|error| self.store_error(path, error))?;
        let credential =
            self.store.credentials().get_credential().await.map_err(|error| self.store_error(path, error))?;
        let signed = AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None);
        signed.map_err(|error| self.store_error(path, error))?;
        let mut retries = 0;
        loop {
            let failure = match self.http.call(request.clone()).await.map(|response| response.status()) {
                Ok(StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED) => {
                    let detail = "the bucket has versions, so this file may be locked: allow the credentials \
                                  s3:GetObjectRetention and s3:GetObjectLegalHold";
                    return Err(self.store_error(path, detail));
                }
                Ok(status) if !is_transient(status) => return Ok(()),
                Ok(status) => status.to_string(),
                Err(error) => error.to_string(),
            };
            if retries == PERMISSION_CHECK_RETRIES {
                return Err(self.store_error(path, format!("its {subresource} can't be read: {failure}")));
            }
            retries += 1;
            sleep(BACKOFF_MAX).await;
        }
    }
}

fn is_transient(status: StatusCode) -> bool {
    matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
        || status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
}

/// Returns whether a file has a legal hold, or a retention date that the server's clock has yet to pass. A date that
/// can't be compared counts as a lock.
fn is_locked(headers: &HeaderMap) -> bool {
    let header = |name| headers.get(name)?.to_str().ok();
    let has_passed = |until: &str| {
        let now = DateTimeParser::new().parse_timestamp(header("date")?).ok()?;
        Some(until.parse::<Timestamp>().ok()? < now)
    };
    header("x-amz-object-lock-legal-hold").is_some_and(|hold| hold.eq_ignore_ascii_case("on"))
        || header("x-amz-object-lock-retain-until-date").is_some_and(|until| has_passed(until) != Some(true))
}
