//! The signatures of providers whose webhooks gates receive, made without the product's code.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

pub const GITHUB_SIGNATURE: &str = "x-hub-signature-256";
pub const GITHUB_ID: &str = "x-github-delivery";

fn hex_hmac(secret: &str, parts: &[&[u8]]) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC takes keys of any length");
    parts.iter().for_each(|part| mac.update(part));
    hex::encode(mac.finalize().into_bytes())
}

/// Returns the value of [`GITHUB_SIGNATURE`].
pub fn github(secret: &str, body: &[u8]) -> String {
    format!("sha256={}", hex_hmac(secret, &[body]))
}

/// Returns the value of `Stripe-Signature`.
pub fn stripe(secret: &str, at_s: u64, body: &[u8]) -> String {
    format!("t={at_s},v1={}", hex_hmac(secret, &[format!("{at_s}.").as_bytes(), body]))
}

/// Returns the value of `Paddle-Signature`.
pub fn paddle(secret: &str, at_s: u64, body: &[u8]) -> String {
    format!("ts={at_s};h1={}", hex_hmac(secret, &[format!("{at_s}:").as_bytes(), body]))
}

/// Returns the value of `webhook-signature`.
pub fn standard(secret: &str, id: &str, at_s: u64, body: &[u8]) -> String {
    let signer = standardwebhooks::Webhook::new(secret).expect("the secret is base64");
    signer.sign(id, at_s.cast_signed(), body).expect("the body is text")
}
