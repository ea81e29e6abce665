//! The path and query of a URL often have a secret. So an endpoint is stored with only the origin as its URL, and with the
//! rest sealed as its password. If the URL has credentials, [`PATH_MASK`] follows the origin, and the sealed value is the
//! URL's password followed by the rest.
//!
//! Format 9 seals only the paths of endpoints with a preset or a template, and without credentials.

use super::endpoint::{EndpointSpec, has_credentials, origin, split_password};
use crate::{
    format::{Capability, Format},
    sealed::SealedSecret,
};

pub(super) const PATH_MASK: &str = "/****";

impl EndpointSpec {
    /// Returns the sealed value that has the rest of the URL. [`split_sealed`] finds that in it.
    pub fn sealed_path(&self) -> Option<&SealedSecret> {
        self.password.as_ref().filter(|_| has_sealed_path(&self.url))
    }

    /// Returns whether the URL is certain to be a secret, as that of a chat is.
    pub fn has_secret_path(&self) -> bool {
        self.options.has_custom_body()
    }

    /// Returns the URL as those see it who may not read the endpoint.
    pub fn public_url(&self) -> String {
        public_url(&self.url)
    }

    /// Seals the password and the path of a URL that a caller has given. One whose password is masked stays as it is.
    pub fn seal_url(&mut self, format: Format, seal: impl FnOnce(&[u8]) -> SealedSecret) {
        let (masked, password) = split_password(&self.url);
        let (start, path) = masked.split_at(origin(&masked).len());
        let seals_all = format.supports(Capability::AllPathsSealed) && !self.polled && !self.is_inbox();
        let (url, secret) = match (has_credentials(start), password) {
            (false, _) if seals_all || (self.has_secret_path() && !path.is_empty()) => {
                (start.to_owned(), path.to_owned())
            }
            (true, None) if self.has_masked_password() => return,
            (true, _) if seals_all => {
                (format!("{start}{PATH_MASK}"), format!("{}{path}", password.unwrap_or_default()))
            }
            (_, Some(password)) => (masked.to_string(), password.to_owned()),
            (_, None) => return,
        };
        (self.url, self.password) = (url, Some(seal(secret.as_bytes())));
    }

    /// Moves the path of an endpoint that was stored with its whole URL to the password, where no key is at hand.
    pub(crate) fn split_off_path(&mut self, format: Format) {
        if self.password.is_none() && self.url.len() > origin(&self.url).len() {
            self.seal_url(format, |path| SealedSecret::Clear(path.to_vec().into()));
        }
    }
}

/// Returns whether the password of an endpoint with this stored URL has the URL's path.
pub(super) fn has_sealed_path(url: &str) -> bool {
    !has_credentials(url) || url[origin(url).len()..] == *PATH_MASK
}

/// Splits an unsealed value into the URL's password, and the rest of the URL.
pub fn split_sealed(value: &str) -> (&str, &str) {
    value.split_at(value.find(['/', '?', '#']).unwrap_or(value.len()))
}

/// Returns the scheme, host and port of an endpoint's URL. That of an inbox has no secret, and stays whole.
pub fn public_url(url: &str) -> String {
    match origin(url).split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or(rest)),
        _ => url.to_owned(),
    }
}

/// Masks a secret path in a receiver's response, because error pages often repeat it, or the token in it.
pub fn mask_secret_path(body: &mut String, path: &str) {
    /// A shorter text is no secret.
    const SECRET_BYTES_MIN: usize = 8;
    /// A longer part of a path is taken for a token even if it has no digit.
    const WORD_BYTES_MAX: usize = 15;
    let is_token = |part: &&str| part.len() > WORD_BYTES_MAX || part.contains(|char: char| char.is_ascii_digit());
    let tokens = path.split(['/', '?', '&', '=']).filter(is_token);
    for secret in path.split('?').chain(tokens).filter(|secret| secret.len() >= SECRET_BYTES_MIN) {
        *body = body.replace(secret, "****");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_keeps_its_words_and_loses_the_path_and_its_tokens() {
        let mut body = r"No /webhooks/3abcdef12/ or \/webhooks\/3abcdef12 among the webhooks of customer_id".to_owned();
        mask_secret_path(&mut body, "/webhooks/3abcdef12/?customer_id=7");
        assert_eq!(body, r"No **** or \/webhooks\/**** among the webhooks of customer_id");
    }
}
