//! TLS for nodes that share a secret instead of a CA.
//!
//! The [handshake](crate::handshake) derives an Ed25519 key for each side from the secret and the connection's nonces.
//! Both sides then run TLS 1.3 with raw public keys ([RFC 7250](https://www.rfc-editor.org/rfc/rfc7250)), and accept
//! only the key that they have derived for the other. There is no certificate, so nothing expires.
//!
//! These keys only authenticate. The traffic keys come from TLS's ephemeral key exchange, so a leaked secret doesn't
//! decrypt recorded traffic.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use tokio_rustls::rustls::crypto::verify_tls13_signature_with_raw_key;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::AlwaysResolvesServerRawPublicKeys;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::security::{client_builder, server_builder};

/// An Ed25519 private key.
pub(crate) type Seed = [u8; 32];

/// The bytes before the seed in the PKCS #8 encoding of an Ed25519 key (RFC 8410, section 10.3).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The TLS keys of one side of one connection.
#[derive(Debug)]
pub(crate) struct DerivedKeys {
    own: Arc<CertifiedKey>,
    peer: Arc<ExpectedKeys>,
}

impl DerivedKeys {
    /// `peer` has the other side's key under each secret that this node accepts.
    pub fn new(own: Seed, peer: impl IntoIterator<Item = Seed>) -> DerivedKeys {
        let peer = peer.into_iter().flat_map(|seed| key_pair(seed).cert).collect();
        DerivedKeys { own: Arc::new(key_pair(own)), peer: Arc::new(ExpectedKeys(peer)) }
    }

    pub fn acceptor(self) -> TlsAcceptor {
        let mut config = server_builder()
            .with_client_cert_verifier(self.peer)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(self.own)));
        config.send_tls13_tickets = 0;
        TlsAcceptor::from(Arc::new(config))
    }

    pub fn connector(self) -> TlsConnector {
        let mut config = client_builder()
            .dangerous()
            .with_custom_certificate_verifier(self.peer)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(self.own)));
        config.resumption = Resumption::disabled();
        TlsConnector::from(Arc::new(config))
    }
}

/// Returns the key pair of a seed. rustls takes a raw public key in the place of a certificate.
fn key_pair(seed: Seed) -> CertifiedKey {
    let der = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &seed].concat());
    let provider = onceward_tls::crypto_provider();
    let private = provider.key_provider.load_private_key(der.into()).expect("any 32 bytes are an Ed25519 key");
    let public = private.public_key().expect("ring knows the public key").to_vec();
    CertifiedKey::new(vec![public.into()], private)
}

/// A verifier that accepts only these public keys.
#[derive(Debug)]
struct ExpectedKeys(Vec<CertificateDer<'static>>);

impl ExpectedKeys {
    fn check(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        if self.0.contains(key) { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }
}

fn verify_signature(
    message: &[u8],
    key: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let algorithms = onceward_tls::crypto_provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &algorithms)
}

impl ServerCertVerifier for ExpectedKeys {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for ExpectedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_signature(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;
    use crate::security::certificate_name;

    const DIALLER: Seed = [1; 32];
    const LISTENER: Seed = [2; 32];
    const OTHER: Seed = [3; 32];

    /// Runs TLS's handshake, and returns whether the dialler and the listener have completed it.
    async fn complete(dialler: DerivedKeys, listener: DerivedKeys) -> (bool, bool) {
        let (left, right) = duplex(4096);
        let name = certificate_name(onceward_core::cluster::NodeId(2));
        let (dialled, accepted) =
            tokio::join!(dialler.connector().connect(name, left), listener.acceptor().accept(right));
        (dialled.is_ok(), accepted.is_ok())
    }

    #[tokio::test]
    async fn each_side_accepts_only_the_owner_of_an_expected_key() {
        let (dialler, listener) = (|| DerivedKeys::new(DIALLER, [LISTENER]), || DerivedKeys::new(LISTENER, [DIALLER]));
        assert_eq!(complete(dialler(), listener()).await, (true, true));
        // `shown` is the public key that a side presents. It signs with another private key.
        let without_key = |shown, peer| DerivedKeys {
            own: Arc::new(CertifiedKey::new(key_pair(shown).cert, key_pair(OTHER).key)),
            ..DerivedKeys::new(OTHER, [peer])
        };
        for shown in [OTHER, LISTENER] {
            assert!(!complete(dialler(), without_key(shown, DIALLER)).await.0);
        }
        for shown in [OTHER, DIALLER] {
            assert!(!complete(without_key(shown, LISTENER), listener()).await.1);
        }
    }
}
