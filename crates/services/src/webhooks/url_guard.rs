//! Checks whether a URL is allowed for an endpoint, before it is stored. The address is checked again before each
//! connection.

use futures::future::BoxFuture;
use onceward_dispatch::HttpSender;

/// The rules for which URLs endpoints may have.
pub trait UrlGuard: Send + Sync + 'static {
    /// Checks whether webhooks may be sent to `url`. The error is a message for users, and continues a sentence that
    /// begins with "the url".
    fn check<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<(), String>>;
}

/// Delegates to the webhook sender, which has the rules for allowed destinations.
impl UrlGuard for HttpSender {
    fn check<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.check_url(url).await.map(drop).map_err(|error| error.to_string()) })
    }
}
