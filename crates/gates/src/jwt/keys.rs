//! Parses JWK Sets (RFC 7517). Each key is parsed separately, so that one of an unknown type doesn't invalidate the
//! others.

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use onceward_http::json::truncate_for_error;
use serde::Deserialize;
use serde_json::Value;

use super::signatures;

/// The most keys that are tried for a token without a key id. Providers publish two or three at a time.
const TRIED_MAX: usize = 8;

#[derive(Default)]
pub struct KeySet {
    keys: Vec<VerificationKey>,
    /// The indexes of the keys that aren't for signatures.
    pub non_signing: Vec<usize>,
    /// The reason why each unusable signing key was skipped. Each text begins with `keys[N]`.
    pub unusable: Vec<String>,
}

struct VerificationKey {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

#[derive(Deserialize)]
struct JwksDocument {
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses a JWK Set. The error completes "must be …".
    pub fn parse(json: &[u8]) -> Result<KeySet, String> {
        // Some servers send a byte order mark, which a parser may ignore (RFC 8259, 8.1).
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        let document: JwksDocument =
            serde_json::from_slice(json).map_err(|error| format!("a JWK Set (RFC 7517): {error}"))?;
        let mut set = KeySet::default();
        for (at, jwk) in document.keys.iter().enumerate() {
            match is_for_signatures(jwk).then(|| VerificationKey::from_jwk(jwk)) {
                None => set.non_signing.push(at),
                Some(Ok(key)) => set.keys.push(key),
                Some(Err(why)) => set.unusable.push(format!("keys[{at}] {why}")),
            }
        }
        Ok(set)
    }

    /// Refuses a set without a key that we can use. The error completes "must be …".
    pub fn require_usable_key(self) -> Result<KeySet, String> {
        if !self.keys.is_empty() {
            return Ok(self);
        }
        let why = self.unusable.first().map(|why| format!("; {why}")).unwrap_or_default();
        Err(format!("a JWK Set with a public key (RSA, EC or OKP) for signatures{why}"))
    }

    /// Returns the keys that may have signed a token with this header.
    pub fn candidates_for<'s>(&'s self, header: &'s Header) -> impl Iterator<Item = &'s DecodingKey> {
        let has_id = |key: &VerificationKey| header.kid.is_none() || key.id.is_none() || header.kid == key.id;
        let fits = move |key: &&VerificationKey| has_id(key) && key.algorithms.contains(&header.alg);
        self.keys.iter().filter(fits).map(|key| &key.key).take(TRIED_MAX)
    }
}

fn is_for_signatures(jwk: &Value) -> bool {
    jwk["use"].as_str().is_none_or(|purpose| purpose == "sig")
        && jwk["key_ops"].as_array().is_none_or(|operations| operations.iter().any(|operation| operation == "verify"))
        && !jwk["alg"]
            .as_str()
            .is_some_and(|alg| ["RSA1_5", "RSA-OAEP", "ECDH-ES"].iter().any(|name| alg.starts_with(name)))
}

impl VerificationKey {
    /// Parses one JWK. The error completes "keys[N] …".
    fn from_jwk(jwk: &Value) -> Result<VerificationKey, String> {
        let text = |name: &str| jwk[name].as_str().unwrap_or_default();
        // Some providers pad their numbers, or use the other alphabet of Base64.
        let number = |name: &str| text(name).trim_end_matches('=').replace('+', "-").replace('/', "_");
        let point = || DecodingKey::from_ec_components(&number("x"), &number("y")).ok();
        let (possible, key) = match (text("kty"), text("crv")) {
            ("RSA", _) => {
                (AlgorithmFamily::Rsa.algorithms(), DecodingKey::from_rsa_components(&number("n"), &number("e")).ok())
            }
            ("EC", "P-256") => (&[Algorithm::ES256][..], point()),
            ("EC", "P-384") => (&[Algorithm::ES384][..], point()),
            ("OKP", "Ed25519") => (&[Algorithm::EdDSA][..], DecodingKey::from_ed_components(&number("x")).ok()),
            // This includes symmetric `oct` keys, because a gate's JWK Set is not stored as a secret.
            _ => return Err("must be a public key of RSA, P-256, P-384 or Ed25519".to_owned()),
        };
        let key = key.filter(|key| signatures::is_valid_key_for(key, possible[0]));
        let key = key.ok_or(match text("kty") {
            "RSA" => "must have the n and e of an RSA key with 2048 to 8192 bits",
            _ => "has numbers that aren't a key of its type",
        })?;
        let algorithms = match text("alg") {
            "" => possible.to_vec(),
            named => {
                // RFC 9864 names this algorithm after its curve.
                let algorithm = named.replace("Ed25519", "EdDSA").parse().ok().filter(|alg| possible.contains(alg));
                vec![algorithm.ok_or_else(|| {
                    format!("has the alg {:?}; it must be one of {possible:?}", truncate_for_error(named))
                })?]
            }
        };
        Ok(VerificationKey { id: jwk["kid"].as_str().map(str::to_owned), algorithms, key })
    }
}
