//! Adds an endpoint's second signature, which uses another sender's signing scheme, to the headers of a delivery.

use bytes::Bytes;
use onceward_core::webhooks::SecondSignature;
use onceward_schemes::{
    scheme::SigningScheme,
    sending::{DeliveryToSign, cased_header_name},
};
use url::{Position, Url};

use crate::vault::{SecretPurpose, Vault};

/// Adds the headers of the second signature. They replace custom `headers` of the same names, because a customer can
/// set those.
pub(crate) fn add_second_signature(
    headers: &mut Vec<(String, Bytes)>,
    SecondSignature { signed_by, secret }: &SecondSignature,
    sent: &DeliveryToSign<'_>,
    vault: &Vault,
) -> Result<(), String> {
    let secret = secret.as_ref().ok_or("it has no secret")?;
    let secret = vault.open(SecretPurpose::SecondSignature, secret).map_err(|why| why.to_string())?;
    let added = SigningScheme::resolve(signed_by)?.delivery_headers(sent, &secret)?;
    headers.retain(|(name, _)| !added.contains_key(name));
    headers.extend(
        added.iter().map(|(name, it)| (cased_header_name(name, signed_by), Bytes::copy_from_slice(it.as_bytes()))),
    );
    Ok(())
}

/// Returns a URL as its receiver sees it: without credentials and fragment.
pub(crate) fn url_seen_by_receiver(url: &str) -> String {
    let requested = |url: Url| format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterQuery]);
    Url::parse(url).map(requested).unwrap_or_default()
}
