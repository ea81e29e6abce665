//! The URL of a chat is its password. So an endpoint with a preset or a template is stored with only the origin as its
//! URL, and with the rest sealed as its password. A URL with credentials has a password of its own, and stays as it is.

use super::endpoint::{EndpointSpec, has_credentials, origin};
use crate::sealed::SealedSecret;

impl EndpointSpec {
    /// Returns the sealed rest of the URL, from its path on.
    pub fn sealed_path(&self) -> Option<&SealedSecret> {
        self.password.as_ref().filter(|_| !has_credentials(&self.url))
    }

    /// Returns whether only those who may edit the endpoint may see more than the origin of its URL.
    pub fn has_secret_path(&self) -> bool {
        self.options.has_custom_body() || self.sealed_path().is_some()
    }

    /// Returns the URL as attempts and deliveries show it.
    pub fn public_url(&self) -> &str {
        if self.has_secret_path() { origin(&self.url) } else { &self.url }
    }

    /// Moves a secret path from the URL to the password. The caller makes sure that the cluster can store the result.
    pub fn seal_path(&mut self, seal: impl FnOnce(&[u8]) -> SealedSecret) {
        let start = self.public_url().len();
        if start < self.url.len() && !has_credentials(&self.url) {
            self.password = Some(seal(self.url.split_off(start).as_bytes()));
        }
    }

    /// Like [`EndpointSpec::seal_path`], for an endpoint that was stored with its whole URL, where no key is at hand.
    pub(crate) fn split_off_path(&mut self) {
        self.seal_path(|path| SealedSecret::Clear(path.to_vec().into()));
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
