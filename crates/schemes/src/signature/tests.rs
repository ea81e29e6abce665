use onceward_core::gates::SignedBy;

use super::*;

const SECRET: &[u8] = b"whsec_dGVzdHNlY3JldHRlc3RzZWNyZXR0ZXN0";
const OTHER: &[u8] = b"whsec_b3RoZXI=";
const AT_S: u64 = 1_800_000_000;
const JSON: SignedContent<'_> =
    SignedContent { public_url: "", target: "/", body: r#"{"id":"evt_1","n":"é"}"#.as_bytes() };
const FORM: SignedContent<'_> =
    SignedContent { public_url: "https://example.com", target: "/sms?a=1", body: b"To=%2B1&Body=hi+%C3%A9" };

/// Test vectors, with signatures that the providers' official SDKs have made.
const VECTORS: [(&str, &str); 8] = [
    ("stripe", "stripe-signature: t=1800000000,v1=6fff2455abf3daa5ab5b24bd21366a688399a4f44a7762a7852a4692ca8029d9"),
    ("github", "x-hub-signature-256: sha256=5d227c05b66f1f8546f26e9e36a8c3370ae00c2053bbbe8c5ef5d540b35490ce"),
    ("meta", "x-hub-signature-256: sha256=5d227c05b66f1f8546f26e9e36a8c3370ae00c2053bbbe8c5ef5d540b35490ce"),
    ("shopify", "shopify-hmac-sha256: XSJ8BbZvH4VG8m6eNqjDNwrgDCBTu76MXvXVQLNUkM4="),
    (
        "slack",
        "x-slack-signature: v0=48278ea822318ac05a7b8d51ac4a7fbf3269b2a99d60bf4005fa30a55403a3af\n\
         x-slack-request-timestamp: 1800000000",
    ),
    ("paddle", "paddle-signature: ts=1800000000;h1=bded5683f83fb93eb6bfdc32c59ea2e3909384c2193ace4085dfc6a6dd6d3c5c"),
    (
        "svix",
        "svix-id: msg_1\nsvix-timestamp: 1800000000\nsvix-signature: v1,TCuBz2p6fQX1wT1qSyTDGAU6h6kvyiNOVxJGrStULxk=",
    ),
    ("twilio", "x-twilio-signature: th/9+e6toYBppKUXT3SurCbJgqg="),
];

fn scheme(provider: &str) -> Cow<'static, SigningScheme> {
    SigningScheme::resolve(&SignedBy::Provider(provider.to_owned())).unwrap()
}

fn headers(lines: &str) -> HeaderMap {
    let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
    pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

fn verify(
    provider: &str,
    headers: &HeaderMap,
    content: SignedContent<'_>,
    secrets: &[&[u8]],
    now_s: u64,
) -> Result<(), VerifyError> {
    let scheme = scheme(provider);
    let keys: Vec<_> = secrets.iter().map(|secret| scheme.decode_key(secret).unwrap()).collect();
    scheme.verify(&scheme.parse_signature_headers(headers)?, content, &keys, now_s).map(drop)
}

#[test]
fn each_preset_verifies_and_reproduces_the_signature_of_its_official_sdk() {
    for (provider, lines) in VECTORS {
        let (given, content) = (headers(lines), if provider == "twilio" { FORM } else { JSON });
        assert_eq!(verify(provider, &given, content, &[OTHER, SECRET], AT_S + 300), Ok(()), "{provider}");
        let changed = SignedContent { body: &content.body[1..], ..content };
        for (content, secret) in [(content, OTHER), (changed, SECRET)] {
            assert!(
                matches!(verify(provider, &given, content, &[secret], 0), Err(VerifyError::Secret(_))),
                "{provider}"
            );
        }
        for now_s in [AT_S - 301, AT_S + 301] {
            let is_late = matches!(verify(provider, &given, content, &[SECRET], now_s), Err(VerifyError::Time(_)));
            assert_eq!(is_late, lines.contains("1800000000"), "{provider}");
        }
        for name in given.keys() {
            let mut lacking = given.clone();
            lacking.remove(name);
            assert!(
                matches!(verify(provider, &lacking, content, &[SECRET], AT_S), Err(VerifyError::Header(_))),
                "{name}"
            );
        }
        let (scheme, mut again) = (scheme(provider), given.clone());
        scheme.clear_signature(&mut again);
        assert!(again.iter().all(|(name, value)| value.is_empty() || name == "svix-id"));
        scheme.sign(&mut again, content, &[scheme.decode_key(SECRET).unwrap()], AT_S).unwrap();
        assert_eq!(again, given);
    }
}

#[test]
fn signing_writes_one_signature_per_secret_to_each_header_the_provider_used() {
    let scheme = scheme("onceward");
    let mut signed = headers("webhook-id: a\nsvix-id: a\nwebhook-signature: x\nsvix-signature: x\nsvix-timestamp: 1");
    scheme.sign(&mut signed, JSON, &[SECRET, OTHER].map(|it| scheme.decode_key(it).unwrap()), AT_S).unwrap();
    assert_eq!(signed["webhook-signature"], signed["svix-signature"]);
    assert_eq!([SECRET, OTHER].map(|secret| verify("svix", &signed, JSON, &[secret], AT_S)), [Ok(()), Ok(())]);
    signed.insert("svix-id", "b".parse().unwrap());
    assert!(matches!(verify("svix", &signed, JSON, &[SECRET], AT_S), Err(VerifyError::Header(_))));
}

#[test]
fn twilio_signs_the_url_with_or_without_its_port_and_other_bodies_by_their_hash() {
    let scheme = scheme("twilio");
    let sign = |content| {
        let mut headers = HeaderMap::new();
        scheme.sign(&mut headers, content, &[scheme.decode_key(SECRET).unwrap()], AT_S).unwrap();
        headers
    };
    for (public_url, is_same) in [("https://example.com:443", true), ("https://example.org", false)] {
        let other = SignedContent { public_url, ..FORM };
        assert_eq!(verify("twilio", &sign(other), FORM, &[SECRET], AT_S).is_ok(), is_same);
        assert_eq!(verify("twilio", &sign(FORM), other, &[SECRET], AT_S).is_ok(), is_same);
    }
    let target = format!("/sms?bodySHA256={}", hex::encode(digest::digest(&digest::SHA256, JSON.body)));
    let json = SignedContent { target: &target, body: JSON.body, ..FORM };
    assert_eq!(verify("twilio", &sign(json), json, &[SECRET], AT_S), Ok(()));
    assert!(matches!(
        verify("twilio", &sign(json), SignedContent { body: b"{}", ..json }, &[SECRET], AT_S),
        Err(VerifyError::Secret(_))
    ));
}

#[test]
fn a_scheme_is_accepted_only_if_it_verifies_its_own_signatures() {
    let scheme_with = |more: &str| SignedBy::Scheme(format!(r#"{{"signature_header": "x-sig", {more}}}"#));
    let stamped =
        |header: &str| scheme_with(&format!(r#""signed": "{{timestamp}}{{body}}", "timestamp_header": "{header}""#));
    let listed = |prefix: &str| scheme_with(&format!(r#""separator": ",", "signature_prefix": "{prefix}""#));
    for signed_by in [stamped("x-time"), listed("v1=")] {
        let (scheme, mut headers) = (SigningScheme::resolve(&signed_by).unwrap(), headers("x-sig: v1=00"));
        let keys = [scheme.decode_key(SECRET).unwrap()];
        scheme.sign(&mut headers, JSON, &keys, AT_S).unwrap();
        assert_eq!(scheme.verify(&scheme.parse_signature_headers(&headers).unwrap(), JSON, &keys, AT_S), Ok(vec![0]));
    }
    assert!(SigningScheme::resolve(&stamped("X-Sig")).unwrap_err().contains("different headers"));
    assert!(SigningScheme::resolve(&listed("v1,")).unwrap_err().contains("separator in a prefix"));
}
