//! JSON Web Tokens: which keys of a set count, which claims limits read, and the warning about a missing audience.

use std::process::Command;

use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, jwk::Jwk};
use serde_json::{Value, json};

use super::site::{Case, Site, cases, exempt, limited, merged};
use crate::fixed;

pub fn cases(site: &Site) -> Vec<Case<'_>> {
    cases![site:
        a_signing_key_that_cannot_be_used_is_refused,
        a_key_for_encryption_verifies_no_token,
        a_token_must_have_the_algorithm_of_its_key,
        a_gate_without_an_audience_has_a_warning,
        limits_read_nested_claims,
    ]
}

/// A private key with its id.
pub struct Signer {
    pub id: Option<String>,
    key: EncodingKey,
    algorithm: Algorithm,
}

impl Signer {
    pub fn new(id: &str) -> Signer {
        let key = EncodingKey::from_ec_der(&rcgen::KeyPair::generate().unwrap().serialize_der());
        Signer { id: Some(id.to_owned()), key, algorithm: Algorithm::ES256 }
    }

    /// Only an RSA key fits several algorithms, and rcgen can't make one.
    pub async fn rsa(id: &str) -> Signer {
        let generate =
            || Command::new("sh").args(["-c", "openssl genrsa 2048 | openssl rsa -traditional -outform DER"]).output();
        let output = tokio::task::spawn_blocking(generate).await.unwrap().unwrap();
        assert!(output.status.success(), "{output:?}");
        Signer { id: Some(id.to_owned()), key: EncodingKey::from_rsa_der(&output.stdout), algorithm: Algorithm::RS256 }
    }

    /// The public key, without `alg`, and with these further members.
    pub fn jwk(&self, more: Value) -> Value {
        let mut key = serde_json::to_value(Jwk::from_encoding_key(&self.key, self.algorithm).unwrap()).unwrap();
        key.as_object_mut().unwrap().remove("alg");
        key["kid"] = json!(self.id);
        merged(key, more)
    }

    /// An `Authorization` header.
    pub fn bearer(&self) -> String {
        format!("authorization: Bearer {}", self.token(json!({})))
    }

    pub fn token(&self, claims: Value) -> String {
        let claims = merged(json!({"sub": "ann", "aud": "shop", "exp": 4_102_444_800_u64}), claims);
        encode(&Header { kid: self.id.clone(), ..Header::new(self.algorithm) }, &claims, &self.key).unwrap()
    }
}

/// A gate whose accounts are the subjects of tokens. `jwt` says where the keys are.
pub fn by_token(jwt: Value) -> Value {
    let routes = [exempt("/health"), limited("/**", "many", "{account}")];
    json!({"account": "{claim.sub}", "jwt": merged(json!({"audience": "shop"}), jwt), "routes": routes})
}

fn with_keys(keys: &[Value]) -> Value {
    by_token(json!({"jwks": {"keys": keys}}))
}

/// Signing keys with which no token could be verified.
pub fn unusable_keys() -> Vec<Value> {
    let other = Signer::new("other");
    vec![
        json!({"kty": "oct", "kid": "other", "k": "c2VjcmV0"}),
        json!({"kty": "EC", "kid": "other", "crv": "P-521", "x": "A".repeat(88), "y": "A".repeat(88)}),
        json!({"kty": "OKP", "kid": "other", "crv": "Ed448", "x": "A".repeat(76)}),
        json!({"kty": "RSA", "kid": "other", "n": "not base64!", "e": "AQAB"}),
        json!({"kty": "RSA", "kid": "other", "n": "", "e": "AQAB"}),
        json!({"kty": "RSA", "kid": "other", "e": "AQAB"}),
        json!({"kty": "AKP", "kid": "other", "alg": "ML-DSA-44", "pub": "AAAA"}),
        other.jwk(json!({"alg": "RS256"})),
        other.jwk(json!({"alg": "ES384"})),
        other.jwk(json!({"alg": "none"})),
        other.jwk(json!({"x": "AAAA"})),
    ]
}

async fn a_signing_key_that_cannot_be_used_is_refused(site: &Site) {
    let (gate, good) = (site.draft("unusable").await, Signer::new("good").jwk(json!({})));
    for key in unusable_keys() {
        gate.refuses(with_keys(&[good.clone(), key]), &["keys[1]"]).await;
    }
}

async fn a_key_for_encryption_verifies_no_token(site: &Site) {
    let (mut signing, encrypting) = (Signer::new("signing"), Signer::new("encrypting"));
    let good = signing.jwk(json!({"use": "sig", "key_ops": ["verify"], "alg": "ES256"}));
    let gate = site.gate("uses", with_keys(std::slice::from_ref(&good))).await;
    assert_eq!(gate.stored().await.get("warnings"), None);
    for purpose in [json!({"use": "enc"}), json!({"use": "enc", "alg": "ECDH-ES"}), json!({"key_ops": ["deriveKey"]})] {
        let skipped = encrypting.jwk(purpose);
        gate.refuses(with_keys(std::slice::from_ref(&skipped)), &["jwt.jwks"]).await;
        let stored = gate.put(with_keys(&[skipped, good.clone()])).await.expect_status(200).json();
        assert!(stored["warnings"].to_string().contains("keys[0]"), "{stored}");
        gate.send("GET /", &[&encrypting.bearer()], "").await.expect_status(401);
        gate.send("GET /", &[&signing.bearer()], "").await.expect_status(200);
    }
    // A token needs no key id if only one key can verify it.
    signing.id = None;
    gate.send("GET /", &[&signing.bearer()], "").await.expect_status(200);
}

async fn a_token_must_have_the_algorithm_of_its_key(site: &Site) {
    let mut signer = Signer::rsa("rsa").await;
    let named = site.gate("alg", with_keys(&[signer.jwk(json!({"alg": "RS256"}))])).await;
    let unnamed = site.gate("no-alg", with_keys(&[signer.jwk(json!({}))])).await;
    for (algorithm, status) in [(Algorithm::RS256, 200), (Algorithm::RS512, 401), (Algorithm::PS256, 401)] {
        signer.algorithm = algorithm;
        let bearer = signer.bearer();
        assert_eq!(named.send("GET /", &[&bearer], "").await.status(), status, "{algorithm:?}");
        assert_eq!(unnamed.send("GET /", &[&bearer], "").await.status(), 200, "{algorithm:?}");
    }
}

async fn a_gate_without_an_audience_has_a_warning(site: &Site) {
    let signer = Signer::new("k");
    let (gate, mut spec) = (site.draft("anybody").await, with_keys(&[signer.jwk(json!({}))]));
    spec["jwt"].as_object_mut().unwrap().remove("audience");
    let written = gate.put(spec).await.expect_status(201).json();
    for answer in [written, gate.stored().await, gate.explain(json!({"path": "/"})).await] {
        assert!(answer["warnings"].to_string().contains("audience"), "{answer}");
    }
    let foreign = format!("authorization: Bearer {}", signer.token(json!({"aud": "another service"})));
    gate.send("GET /", &[&foreign], "").await.expect_status(200);
}

async fn limits_read_nested_claims(site: &Site) {
    site.policy("orgs", fixed(1)).await;
    let signer = Signer::new("k");
    let routes = [
        limited("/org", "orgs", "{claim.org.id}"),
        limited("/group", "orgs", "{claim.groups.0}"),
        limited("/auth0", "orgs", "{claim.https://shop.test/org.id}"),
        limited("/account", "many", "{account}"),
    ];
    let spec = merged(with_keys(&[signer.jwk(json!({}))]), json!({"account": "{claim.user.id}", "routes": routes}));
    let gate = site.gate("claims", spec).await;
    for (path, claims, key, missing) in [
        ("/org", json!({"org": {"id": 7}}), "7", Value::Null),
        ("/org", json!({"org": {"id": "nested"}, "org.id": "literal"}), "literal", Value::Null),
        ("/group", json!({"groups": ["first", "second"]}), "first", Value::Null),
        ("/auth0", json!({"https://shop.test/org": {"id": "acme"}}), "acme", Value::Null),
        ("/account", json!({"user": {"id": "ann"}}), "ann", Value::Null),
        ("/org", json!({"org": "acme"}), "127.0.0.1", json!(["claim.org.id"])),
        ("/group", json!({"groups": []}), "127.0.0.1", json!(["claim.groups.0"])),
    ] {
        let headers = json!({"authorization": format!("Bearer {}", signer.token(claims.clone()))});
        let said = gate.explain(json!({"path": path, "headers": headers})).await;
        assert!(said["limits"][0]["key"] == key && said["limits"][0]["missing"] == missing, "{claims}: {said}");
    }
    for (org, status) in [("a", 200), ("b", 200), ("a", 429)] {
        let bearer = format!("authorization: Bearer {}", signer.token(json!({"org": {"id": org}})));
        gate.send("GET /org", &[&bearer], "").await.expect_status(status);
    }
}
