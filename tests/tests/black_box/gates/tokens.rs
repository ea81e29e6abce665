//! Tests of JSON Web Tokens: which keys of a set are used, which claims limits read, and whose tokens pass.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::{
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair},
};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::site::{Case, GateCluster, cases, exempt, limited, merged};
use crate::fixed;

pub fn cases(site: &GateCluster) -> Vec<Case<'_>> {
    cases![site:
        a_signing_key_that_cannot_be_used_is_refused,
        a_key_for_encryption_verifies_no_token,
        a_token_must_have_the_algorithm_of_its_key,
        every_algorithm_admits_its_own_signatures_and_no_others,
        a_gate_without_an_audience_admits_only_tokens_without_one,
        limits_read_nested_claims,
    ]
}

/// A private key with its id.
pub struct Signer {
    pub id: Option<String>,
    key: PrivateKey,
    algorithm: &'static str,
}

enum PrivateKey {
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    /// A file for openssl, because ring neither makes RSA keys nor signs with short ones.
    Rsa(NamedTempFile),
}

fn openssl(arguments: &[&str], input: &[u8]) -> Vec<u8> {
    let mut command = Command::new("openssl");
    let mut child = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{arguments:?}");
    output.stdout
}

impl Signer {
    pub fn new(id: &str) -> Signer {
        Signer::ecdsa(id, "ES256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING)
    }

    fn ecdsa(id: &str, algorithm: &'static str, curve: &'static signature::EcdsaSigningAlgorithm) -> Signer {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(curve, &SystemRandom::new()).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(curve, pkcs8.as_ref(), &SystemRandom::new()).unwrap();
        Signer { id: Some(id.to_owned()), key: PrivateKey::Ecdsa(key), algorithm }
    }

    fn ed25519(seed: u8) -> Signer {
        let key = PrivateKey::Ed25519(Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap());
        Signer { id: None, key, algorithm: "EdDSA" }
    }

    /// Generates an RSA key, the only kind that fits several algorithms.
    pub async fn rsa(id: &str) -> Signer {
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(&tokio::task::spawn_blocking(|| openssl(&["genrsa", "2048"], b"")).await.unwrap()).unwrap();
        Signer { id: Some(id.to_owned()), key: PrivateKey::Rsa(file), algorithm: "RS256" }
    }

    /// The public key, without `alg`, and with these further members.
    pub fn jwk(&self, more: Value) -> Value {
        let number = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let mut key = match &self.key {
            PrivateKey::Ecdsa(key) => {
                let point = &key.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                json!({"kty": "EC", "crv": self.algorithm.replace("ES", "P-"), "x": number(x), "y": number(y)})
            }
            PrivateKey::Ed25519(key) => json!({"kty": "OKP", "crv": "Ed25519", "x": number(key.public_key().as_ref())}),
            PrivateKey::Rsa(file) => {
                let line = openssl(&["rsa", "-noout", "-modulus", "-in", file.path().to_str().unwrap()], b"");
                // Many providers write the modulus with a zero byte before it, as a signed number.
                let digits = str::from_utf8(&line).unwrap().trim().replace("Modulus=", "00");
                json!({"kty": "RSA", "n": number(&hex::decode(&digits[digits.len() % 2..]).unwrap()), "e": "AQAB"})
            }
        };
        key["kid"] = json!(self.id);
        merged(key, more)
    }

    fn sign(&self, message: &[u8]) -> Vec<u8> {
        match &self.key {
            PrivateKey::Ecdsa(key) => key.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec(),
            PrivateKey::Ed25519(key) => key.sign(message).as_ref().to_vec(),
            PrivateKey::Rsa(file) => {
                let hash = format!("-sha{}", &self.algorithm[2..]);
                let mut arguments = vec!["dgst", &hash, "-sign", file.path().to_str().unwrap()];
                if self.algorithm.starts_with("PS") {
                    arguments.extend(["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest"]);
                }
                openssl(&arguments, message)
            }
        }
    }

    /// An `Authorization` header.
    pub fn bearer(&self) -> String {
        format!("authorization: Bearer {}", self.token(json!({})))
    }

    pub fn token(&self, claims: Value) -> String {
        let claims = merged(json!({"sub": "ann", "aud": "shop", "exp": 4_102_444_800_u64}), claims);
        let parts = [json!({"alg": self.algorithm, "kid": self.id}), claims];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(self.sign(message.as_bytes())))
    }
}

/// Returns the spec of a gate whose accounts are the subjects of tokens. `jwt` says where the keys are.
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
        // These coordinates have the right lengths, but are not points on their curves.
        other.jwk(json!({"x": "A".repeat(43)})),
        json!({"kty": "OKP", "kid": "other", "crv": "Ed25519", "x": format!("Ag{}", "A".repeat(41))}),
        // RFC 7518 demands 2048 bits. These moduli have 1032 and 2047.
        json!({"kty": "RSA", "kid": "other", "n": "_".repeat(172), "e": "AQAB"}),
        json!({"kty": "RSA", "kid": "other", "n": format!("AAB_{}", "_".repeat(340)), "e": "AQAB"}),
        // With this exponent, anybody could sign.
        json!({"kty": "RSA", "kid": "other", "n": "_".repeat(344), "e": "AQ"}),
    ]
}

async fn a_signing_key_that_cannot_be_used_is_refused(site: &GateCluster) {
    let (gate, good) = (site.draft("unusable").await, Signer::new("good").jwk(json!({})));
    for key in unusable_keys() {
        gate.refuses(with_keys(&[good.clone(), key]), &["keys[1]"]).await;
    }
}

async fn a_key_for_encryption_verifies_no_token(site: &GateCluster) {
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

async fn a_token_must_have_the_algorithm_of_its_key(site: &GateCluster) {
    let mut signer = Signer::rsa("rsa").await;
    let named = site.gate("alg", with_keys(&[signer.jwk(json!({"alg": "RS256"}))])).await;
    let unnamed = site.gate("no-alg", with_keys(&[signer.jwk(json!({}))])).await;
    for (algorithm, status) in [("RS256", 200), ("RS512", 401), ("PS256", 401)] {
        signer.algorithm = algorithm;
        let bearer = signer.bearer();
        assert_eq!(named.send("GET /", &[&bearer], "").await.status(), status, "{algorithm:?}");
        assert_eq!(unnamed.send("GET /", &[&bearer], "").await.status(), 200, "{algorithm:?}");
    }
}

async fn every_algorithm_admits_its_own_signatures_and_no_others(site: &GateCluster) {
    const RSA: [&str; 6] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
    let mut signers = vec![
        (Signer::new("k"), &["ES256"][..]),
        (Signer::ecdsa("k", "ES384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING), &["ES384"]),
        (Signer::rsa("k").await, &RSA),
    ];
    signers.extend((0..8).map(|seed| (Signer::ed25519(seed), &["EdDSA", "Ed25519"][..])));
    for (number, (mut signer, algorithms)) in signers.into_iter().enumerate() {
        let gate = site.gate(&format!("signed-{number}"), with_keys(&[signer.jwk(json!({}))])).await;
        for algorithm in algorithms {
            signer.algorithm = algorithm;
            let [ann, bob] = ["ann", "bob"].map(|subject| signer.token(json!({"sub": subject})));
            let forged = format!("{}.{}", bob.rsplit_once('.').unwrap().0, ann.rsplit_once('.').unwrap().1);
            for (token, status) in [(ann, 200), (forged, 401)] {
                let answer = gate.send("GET /", &[&format!("authorization: Bearer {token}")], "").await;
                assert_eq!(answer.status(), status, "{algorithm} with key {number}");
            }
        }
    }
}

async fn a_gate_without_an_audience_admits_only_tokens_without_one(site: &GateCluster) {
    let signer = Signer::new("k");
    let (gate, mut spec) = (site.draft("anybody").await, with_keys(&[signer.jwk(json!({}))]));
    spec["jwt"].as_object_mut().unwrap().remove("audience");
    let written = gate.put(spec).await.expect_status(201).json();
    for answer in [written, gate.stored().await, gate.explain(json!({"path": "/"})).await] {
        assert!(answer["warnings"].to_string().contains("audience"), "{answer}");
    }
    for (audience, status) in
        [(json!("another service"), 401), (json!(["a", "b"]), 401), (json!(7), 401), (Value::Null, 200)]
    {
        let bearer = format!("authorization: Bearer {}", signer.token(json!({"aud": audience})));
        assert_eq!(gate.send("GET /", &[&bearer], "").await.status(), status, "{audience}");
    }
}

async fn limits_read_nested_claims(site: &GateCluster) {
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
