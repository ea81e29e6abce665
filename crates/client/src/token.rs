//! The API token of a client: a fixed one, or one from a function or a file, which can change while the process runs.
//!
//! No error or log message here contains a token.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use reqwest::header::HeaderValue;
use tracing::warn;

use crate::{Error, Onceward, lock};

/// The shortest time between two reads of a token's file.
const READ_INTERVAL: Duration = Duration::from_secs(1);
const TWO_SOURCES: &str = "use only one of with_token, with_token_file and with_token_fn";

type TokenFuture = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

#[derive(Clone)]
pub(crate) enum TokenSource {
    Fixed(Option<Arc<str>>),
    File(Arc<Mutex<TokenFile>>),
    Function(Arc<dyn Fn() -> TokenFuture + Send + Sync>),
}

pub(crate) struct TokenFile {
    path: PathBuf,
    /// The last valid token that the file had.
    token: Arc<str>,
    read_at: Instant,
    has_failed: bool,
}

impl Onceward {
    /// Sets the API token. Trailing white space, such as the line break of a file, is removed.
    ///
    /// # Panics
    ///
    /// Panics if `token` is `Some` and the client already takes its token from a file or a function.
    #[track_caller]
    pub fn with_token(self, token: Option<String>) -> Onceward {
        if let TokenSource::Fixed(_) = self.token {
            return Onceward { token: TokenSource::Fixed(token.map(|token| token.trim_end().into())), ..self };
        }
        assert!(token.is_none(), "{TWO_SOURCES}");
        self
    }

    /// Takes the API token from a file, which is read now and then again at most once a second. To rotate the token,
    /// rewrite or replace the file. While it is unreadable or empty, the client keeps the last token and logs a warning.
    ///
    /// If the file has no token now, or the client already has one, the error has the code `invalid_token`.
    pub fn with_token_file(self, path: impl AsRef<Path>) -> Result<Onceward, Error> {
        let path = std::path::absolute(&path).unwrap_or_else(|_| path.as_ref().to_owned());
        let token = read_token(&path).map_err(|reason| Error::local("invalid_token", reason))?;
        let file = TokenFile { path, token, read_at: Instant::now(), has_failed: false };
        self.with_token_source(TokenSource::File(Arc::new(Mutex::new(file))))
    }

    /// Takes the API token from a function, which runs before each try of a call and so should cache the token. It may
    /// run on the client's own thread, and must not block.
    ///
    /// If it fails, the call fails with the code `invalid_token`, and the layers respond with 503. Calls on idempotency
    /// keys, leases and messages retry it instead, until their deadline. Setting a second token gives that code too.
    pub fn with_token_fn<F, E>(self, token: impl Fn() -> F + Send + Sync + 'static) -> Result<Onceward, Error>
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        self.with_token_source(TokenSource::Function(Arc::new(move || {
            let token = token();
            Box::pin(async { token.await.map_err(|error| error.to_string()) })
        })))
    }

    fn with_token_source(self, token: TokenSource) -> Result<Onceward, Error> {
        match self.token {
            TokenSource::Fixed(None) => Ok(Onceward { token, ..self }),
            _ => Err(Error::local("invalid_token", TWO_SOURCES)),
        }
    }

    /// Returns the token for the next try of a call, or the reason why its function gave none.
    pub(crate) async fn current_token(&self) -> Result<Option<Arc<str>>, String> {
        match &self.token {
            TokenSource::Fixed(token) => Ok(token.clone()),
            TokenSource::File(file) => Ok(Some(lock(file).current(Instant::now()))),
            TokenSource::Function(function) => {
                let text = self.transport.timeout_after(self.deadline, function()).await;
                let token = text.unwrap_or_else(|| Err("it took too long".to_owned())).and_then(|it| parse_token(&it));
                token.map(Some).map_err(|reason| format!("the function of with_token_fn gave no token: {reason}"))
            }
        }
    }
}

impl TokenSource {
    pub(crate) fn fixed(&self) -> Option<Arc<str>> {
        if let TokenSource::Fixed(token) = self { token.clone() } else { None }
    }
}

impl TokenFile {
    fn current(&mut self, now: Instant) -> Arc<str> {
        if now.duration_since(self.read_at) >= READ_INTERVAL {
            let read = read_token(&self.path);
            if let (Err(reason), false) = (&read, self.has_failed) {
                warn!(reason, "the client keeps its last token");
            }
            (self.read_at, self.has_failed) = (now, read.is_err());
            if let Ok(token) = read {
                self.token = token;
            }
        }
        self.token.clone()
    }
}

fn read_token(path: &Path) -> Result<Arc<str>, String> {
    let token = fs::read_to_string(path).map_err(|error| error.to_string()).and_then(|text| parse_token(&text));
    token.map_err(|reason| format!("the file {} has no token: {reason}", path.display()))
}

fn parse_token(text: &str) -> Result<Arc<str>, String> {
    let token = text.trim_start_matches('\u{feff}').trim();
    if token.is_empty() || HeaderValue::from_bytes(token.as_bytes()).is_err() {
        return Err("a token must be one line of text, and not empty".to_owned());
    }
    Ok(token.into())
}
