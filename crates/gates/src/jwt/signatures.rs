//! A crypto provider for jsonwebtoken that verifies signatures with ring, which the node already needs for TLS.

use std::ops::RangeInclusive;

use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind,
    crypto::{CryptoProvider, JwtVerifier, KeyUtils},
    errors::ErrorKind,
    signature::{Error, Verifier},
};
use num_bigint::BigUint;
use ring::{
    agreement::{self, EphemeralPrivateKey},
    rand::SystemRandom,
    signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm},
};

/// The lengths of an RSA modulus. RFC 7518 forbids shorter ones, and ring checks no longer ones.
const MODULUS_BITS: RangeInclusive<u64> = 2_048..=8_192;
/// The longest RSA exponent that ring accepts. It also bounds the work that one token can cause.
const EXPONENT_BITS_MAX: u64 = 33;

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() })),
    key_utils: KeyUtils::new_unimplemented(),
};

/// Installs this provider as jsonwebtoken's default. Call it before decoding any token.
pub(super) fn install_crypto_provider() {
    // The only possible error is that a provider is already installed.
    let _ = RING.install_default();
}

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        let is_valid = match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                // Some providers write a leading zero byte, which ring would refuse.
                let [n, e] = [n, e].map(|number| BigUint::from_bytes_be(number).to_bytes_be());
                let key = RsaPublicKeyComponents { n, e };
                rsa_parameters(self.algorithm).is_some_and(|padding| key.verify(padding, message, signature).is_ok())
            }
            DecodingKeyKind::SecretOrDer(point) => curve_algorithm(self.algorithm)
                .is_some_and(|curve| UnparsedPublicKey::new(curve, point).verify(message, signature).is_ok()),
        };
        if is_valid { Ok(()) } else { Err(Error::new()) }
    }
}

fn rsa_parameters(algorithm: Algorithm) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        Algorithm::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
        Algorithm::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
        Algorithm::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
        Algorithm::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
        Algorithm::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
        Algorithm::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn curve_algorithm(algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match algorithm {
        Algorithm::ES256 => &signature::ECDSA_P256_SHA256_FIXED,
        Algorithm::ES384 => &signature::ECDSA_P384_SHA384_FIXED,
        Algorithm::EdDSA => &signature::ED25519,
        _ => return None,
    })
}

/// Returns whether `key` is a valid public key for this algorithm. An invalid one would reject every token.
pub(super) fn is_valid_key_for(key: &DecodingKey, algorithm: Algorithm) -> bool {
    match (key.kind(), algorithm) {
        (DecodingKeyKind::RsaModulusExponent { n, e }, _) => {
            let (n, e) = (BigUint::from_bytes_be(n), BigUint::from_bytes_be(e));
            MODULUS_BITS.contains(&n.bits()) && n.bit(0) && e.bit(0) && (2..=EXPONENT_BITS_MAX).contains(&e.bits())
        }
        (DecodingKeyKind::SecretOrDer(point), Algorithm::ES256) => is_on_curve(&agreement::ECDH_P256, point),
        (DecodingKeyKind::SecretOrDer(point), Algorithm::ES384) => is_on_curve(&agreement::ECDH_P384, point),
        (DecodingKeyKind::SecretOrDer(point), Algorithm::EdDSA) => is_on_ed25519(point),
        _ => false,
    }
}

/// Returns whether `point` is on the curve. ring has no function for that, so this tries a key agreement, which fails
/// otherwise.
fn is_on_curve(curve: &'static agreement::Algorithm, point: &[u8]) -> bool {
    let agree = |own| agreement::agree_ephemeral(own, &agreement::UnparsedPublicKey::new(curve, point), |_| ());
    EphemeralPrivateKey::generate(curve, &SystemRandom::new()).and_then(agree).is_ok()
}

/// Returns whether the bytes encode a point on Ed25519. They are its coordinate y, which is valid if (y² − 1) / (d y² +
/// 1) is a square modulo p, with d = −121665 / 121666 (RFC 8032, section 5.1.3).
fn is_on_ed25519(point: &[u8]) -> bool {
    let p = (BigUint::from(1_u8) << 255_u8) - 19_u8;
    let mut y = BigUint::from_bytes_le(point);
    y.set_bit(255, false);
    let y2 = &y * &y % &p;
    // A quotient is a square exactly if the product of its numerator and denominator is. Both are multiplied by 121666
    // here.
    let product = (&y2 + &p - 1_u8) * 121_666_u32 * ((&p - &y2) * 121_665_u32 + 121_666_u32);
    point.len() == signature::ED25519_PUBLIC_KEY_LEN && product.modpow(&(&p >> 1_u8), &p).bits() <= 1
}
