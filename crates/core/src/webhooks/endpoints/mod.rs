//! Endpoints: where messages are sent, which messages each endpoint gets, and how they are transformed and signed.

pub(super) mod endpoint;
pub(super) mod filter;
pub(super) mod json_paths;
pub(super) mod operational;
pub(super) mod options;
pub(super) mod preset;
pub(super) mod reencrypt;
pub(super) mod removable;
pub(super) mod secret;
pub(super) mod secret_path;
pub(super) mod template;
