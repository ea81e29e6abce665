//! Checks RSA signatures (RFC 8017) of keys with fewer than 2048 bits. Gates accept such keys, and ring doesn't.
//!
//! All inputs are public, so nothing here has to run in constant time.

use jsonwebtoken::Algorithm;
use num_bigint::BigUint;
use ring::digest::{self, SHA256, SHA384, SHA512, digest};

/// Returns whether the public key with the modulus `n` and the exponent `e` has signed `message`.
pub(super) fn is_valid_signature(
    algorithm: Algorithm,
    (n, e): (&BigUint, &BigUint),
    message: &[u8],
    signature: &[u8],
) -> bool {
    let (bytes, signed) = (n.bits().div_ceil(8) as usize, BigUint::from_bytes_be(signature));
    if signature.len() != bytes || signed >= *n {
        return false;
    }
    let encoded = signed.modpow(e, n);
    match algorithm {
        Algorithm::RS256 => pkcs1_encode(&SHA256, 1, message, bytes) == Some(encoded),
        Algorithm::RS384 => pkcs1_encode(&SHA384, 2, message, bytes) == Some(encoded),
        Algorithm::RS512 => pkcs1_encode(&SHA512, 3, message, bytes) == Some(encoded),
        Algorithm::PS256 => is_valid_pss_encoding(&SHA256, message, &encoded, n.bits() - 1),
        Algorithm::PS384 => is_valid_pss_encoding(&SHA384, message, &encoded, n.bits() - 1),
        Algorithm::PS512 => is_valid_pss_encoding(&SHA512, message, &encoded, n.bits() - 1),
        _ => false,
    }
}

/// Returns the PKCS #1 v1.5 encoding of the message (RFC 8017, section 9.2). `id` is the last arc of the hash's object
/// identifier.
fn pkcs1_encode(hash: &'static digest::Algorithm, id: u8, message: &[u8], bytes: usize) -> Option<BigUint> {
    let length = hash.output_len() as u8;
    let info = [0x30, length + 17, 0x30, 13, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, id, 5, 0, 4, length];
    let padding = vec![0xff; bytes.checked_sub(3 + info.len() + hash.output_len()).filter(|count| *count >= 8)?];
    Some(BigUint::from_bytes_be(&[&[1][..], &padding, &[0], &info, digest(hash, message).as_ref()].concat()))
}

/// Checks an EMSA-PSS encoding of `bits` bits (RFC 8017, section 9.1.2). In a JWT, the salt is as long as the hash.
fn is_valid_pss_encoding(hash: &'static digest::Algorithm, message: &[u8], encoded: &BigUint, bits: u64) -> bool {
    let (bytes, length) = (bits.div_ceil(8) as usize, hash.output_len());
    if encoded.bits() > bits || bytes < 2 * length + 2 {
        return false;
    }
    let mut padded = encoded.to_bytes_le();
    padded.resize(bytes, 0);
    padded.reverse();
    let (block, rest) = padded.split_at_mut(bytes - length - 1);
    let (seed, trailer) = rest.split_at(length);
    for (counter, part) in (0_u32..).zip(block.chunks_mut(length)) {
        let mask = digest(hash, &[seed, &counter.to_be_bytes()].concat());
        part.iter_mut().zip(mask.as_ref()).for_each(|(byte, mask)| *byte ^= mask);
    }
    block[0] &= 0xff >> (bytes as u64 * 8 - bits);
    let (padding, salt) = block.split_at(block.len() - length);
    let expected = digest(hash, &[&[0; 8], digest(hash, message).as_ref(), salt].concat());
    trailer == [0xbc] && BigUint::from_bytes_be(padding) == BigUint::from(1_u8) && expected.as_ref() == seed
}
