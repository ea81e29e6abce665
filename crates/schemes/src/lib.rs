//! The schemes by which senders of webhooks prove who they are. Gates verify by them, and sign again for their upstreams.
//! An endpoint's second signature uses them too.
//!
//! - [`scheme`]: the description of a scheme; `presets.json` has those of known providers
//! - [`signature`]: verifies and makes an HMAC
//! - [`sending`]: the headers of a delivery
//! - [`token`]: for providers that send the secret itself

pub mod scheme;
pub mod sending;
pub mod signature;
pub mod token;
