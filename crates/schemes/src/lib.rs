//! The signing schemes with which webhook providers authenticate their requests. Gates use them to verify webhooks, and
//! to sign them again for their upstreams. An endpoint's second signature uses them too.
//!
//! - [`scheme`]: the description of a scheme; `presets.json` has those of known providers
//! - [`signature`]: verifies and creates the signatures in headers
//! - [`body_signature`]: the same for providers that put them into the JSON
//! - [`sending`]: the signature headers of an outgoing delivery
//! - [`token`]: for providers that send the secret itself

pub mod body_signature;
pub mod scheme;
pub mod sending;
pub mod signature;
pub mod token;
