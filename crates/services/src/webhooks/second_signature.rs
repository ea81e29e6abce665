//! Parses and serializes an endpoint's second signature, which imitates a previous webhook sender and is sent in
//! addition to the standard one.

use bytes::Bytes;
use onceward_core::{
    gates::SignedBy,
    webhooks::{AppRef, SealedSecret, SecondSignature, SecretPurpose},
};
use onceward_http::{
    json::{Field, RawObject, Validator, object},
    problem::{Problem, RequestPart},
};
use onceward_schemes::scheme::SigningScheme;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::{
    fields::{BodyKind, is_reserved_header},
    problems::invalid_field_problem,
};
use crate::Services;

pub(super) const FIELD: &str = "secondSignature";
const SECRET: &str = "secondSignature.secret";
const SECRET_BYTES_MAX: usize = 512;

/// An HMAC that deliveries carry beside the standard headers. A portal's token can neither read nor change it.
#[derive(ToSchema)]
#[schema(as = EndpointSecondSignatureIn)]
pub struct SecondSignatureBody {
    /// Signs as this provider of a gate's `receive` does, like `stripe` or `github`. Give either this or `scheme`.
    #[schema(value_type = String, required = false)]
    provider: Field<String>,
    /// A scheme as in a gate's `receive`, like `{"signature_header": "X-Signature", "signature_prefix": "sha256="}`.
    #[schema(value_type = Object, required = false)]
    scheme: Field<RawObject>,
    /// It is never shown. Omit it to keep the stored one, unless the provider or the scheme changes.
    #[schema(value_type = String, required = false, max_length = 512)]
    secret: Field<String>,
}

object!(SecondSignatureBody { provider, scheme, secret });

/// Parses a second signature. Its secret stays in plaintext until [`check_and_encrypt_signature`] encrypts it.
pub(super) fn parse_second_signature(validator: &mut Validator, body: SecondSignatureBody) -> Option<SecondSignature> {
    let provider = validator.optional(body.provider, || format!("{FIELD}.provider"), "a name like \"stripe\"");
    let scheme = validator.optional(body.scheme, || format!("{FIELD}.scheme"), "an object");
    let secret = BodyKind::Whole.parse_optional(body.secret, |field| {
        validator.text(field, || SECRET.to_owned(), SECRET_BYTES_MAX, "a text of 1 to 512 bytes")
    });
    let signed_by = match (provider, scheme) {
        (Some(name), None) => SignedBy::provider(&name),
        // Normalize the order of the members to that of a GET response, so that sending the response back changes
        // nothing.
        (None, Some(json)) => SignedBy::Scheme(
            serde_json::from_str(json.text()).map_or(json.text().to_owned(), |it: Value| it.to_string()),
        ),
        _ => {
            validator.reject(FIELD, "must have provider or scheme, and not both");
            return None;
        }
    };
    let scheme =
        validated_scheme(&signed_by).map_err(|why| validator.reject(scheme_field_path(&signed_by), why)).ok()?;
    if let Some(secret) = &secret {
        // Reject a trailing newline from a file: the receiver's copy of the secret doesn't have it.
        let has_control = secret.contains(char::is_control).then_some("must have no line end or control character");
        has_control
            .or(scheme.decode_key(secret.as_bytes()).err())
            .into_iter()
            .for_each(|why| validator.reject(SECRET, why));
    }
    Some(SecondSignature { signed_by, secret: secret.map(|secret| SealedSecret::Clear(Bytes::from(secret))) })
}

fn scheme_field_path(signed_by: &SignedBy) -> String {
    format!("{FIELD}.{}", if matches!(signed_by, SignedBy::Provider(_)) { "provider" } else { "scheme" })
}

fn validated_scheme(signed_by: &SignedBy) -> Result<SigningScheme, String> {
    let scheme = SigningScheme::resolve(signed_by)?.into_owned();
    scheme.check_for_sending(signed_by)?;
    let names = Vec::from_iter(scheme.delivery_header_names());
    for (at, name) in names.iter().enumerate() {
        if is_reserved_header(name.as_str()) || name == "authorization" || name == "traceparent" {
            return Err(format!("would replace {name}, a header that deliveries or connections use themselves"));
        }
        if names[..at].contains(name) {
            return Err(format!("has the header {name} twice"));
        }
    }
    Ok(scheme)
}

/// Runs the checks that depend on the endpoint's owner and on the settings, and encrypts the secret.
pub(super) fn check_and_encrypt_signature(
    services: &Services,
    owner: &AppRef,
    signature: Option<&mut SecondSignature>,
) -> Result<(), Problem> {
    let Some(SecondSignature { signed_by, secret }) = signature else { return Ok(()) };
    if *owner == AppRef::Operational {
        return Err(invalid_field_problem(RequestPart::Body, FIELD, "is only for the endpoints of applications"));
    }
    let scheme = SigningScheme::resolve(signed_by).map_err(Problem::invalid)?;
    let is_standard = |name: &str| {
        let split = name.rsplit_once('-').filter(|(_, last)| ["id", "timestamp", "signature"].contains(last));
        split.is_some_and(|(prefix, _)| services.webhooks.header_prefixes.0.iter().any(|own| own == prefix))
    };
    if let Some(name) = scheme.delivery_header_names().find(|name| is_standard(name.as_str())) {
        let message = format!(
            "would replace {name}, a header of the standard signature; to use it, give webhooks.header_prefixes only other prefixes"
        );
        return Err(invalid_field_problem(RequestPart::Body, &scheme_field_path(signed_by), message));
    }
    if let Some(SealedSecret::Clear(clear)) = secret {
        *secret = Some(services.vault.seal(SecretPurpose::SecondSignature, clear));
    }
    Ok(())
}

#[derive(Serialize, ToSchema)]
#[schema(as = EndpointSecondSignatureOut)]
pub struct SecondSignatureOut {
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Object, required = false)]
    scheme: Option<Value>,
}

impl From<SecondSignature> for SecondSignatureOut {
    fn from(signature: SecondSignature) -> SecondSignatureOut {
        match signature.signed_by {
            SignedBy::Provider(name) => SecondSignatureOut { provider: Some(name), scheme: None },
            SignedBy::Scheme(json) => SecondSignatureOut { provider: None, scheme: serde_json::from_str(&json).ok() },
        }
    }
}
