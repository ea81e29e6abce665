//! The handshake that begins every connection: both sides authenticate, and decide whether to admit each other.
//!
//! The input is a new stream, and the result is the peer's [`Hello`], authenticated and admitted, or an error. All
//! frames here are small, and the caller limits the time to a few seconds. Nothing is read beyond the last byte of the
//! handshake.
//!
//! ```text
//! dialler → listener   preamble: "1WRD", protocol version u16 BE, kind of security u8, 0
//! listener → dialler   preamble; from here on inside TLS, if that is the kind
//! dialler → listener   Opening  { hello, to, lane, nonce }
//! listener → dialler   Challenge{ hello, nonce }
//! dialler → listener   Proof    { mac }                    dialler proves
//! listener → dialler   Verdict  { mac, refusal? }          listener proves, and says whether it admits
//! dialler → listener   Verdict  { mac, refusal? }          dialler says whether it admits
//! both                 TLS with derived keys, see below
//! ```
//! Each message is a MessagePack array after its length (u32 BE). A `mac` is HMAC-SHA256 with the shared secret. It
//! covers the name of the sender's role, the Opening, the Challenge and the refusal, each after its length. Inside TLS
//! it is absent. Because of the role's name, the proof of one side cannot serve as that of the other, and because of
//! the nonces it cannot be used twice.
//!
//! The Opening and the Challenge are followed by an [`Introduction`](crate::Introduction), within their length, and by
//! whether the sender sees a local connection: one with the same IP address at both ends. A reader ignores what comes
//! after the values that it knows, so a later build can append more.
//!
//! With a secret, the connection continues in [TLS](crate::derived_keys), unless both sides call it local. The MACs
//! cover that, so nobody in between can force clear text. Each side's private key is computed like a MAC, with a role
//! of its own.

use std::io;

use hmac::{Hmac, KeyInit, Mac};
use onceward_core::cluster::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::derived_keys::{DerivedKeys, Seed};
use crate::limits::{HANDSHAKE_FRAME_BYTES_MAX, REFUSAL_TEXT_BYTES_MAX};
use crate::links::{Hello, Introduction, NodeStart, PROTOCOL_VERSION, PeerAuthorizer, TrafficClass};
use crate::log_limiter::sanitize;
use crate::security::{PeerAuth, verify_certificate_name};

#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no handshake within its time")]
    TimedOut,
    /// The other side speaks another protocol, or another version or security mode of this one.
    #[error("{0}")]
    Incompatible(String),
    /// The peer failed to authenticate.
    #[error("{0}")]
    Unauthenticated(String),
    #[error("it refused this node: {0}")]
    RefusedByPeer(String),
    #[error("node {node}: {reason}")]
    RefusedHere { node: NodeId, reason: String },
}

/// The credentials with which the two sides of a connection authenticate.
pub(crate) enum Credentials<'a> {
    /// This side proves that it knows `secret`. The peer may prove `secret` or `accepted`. `is_local` says that
    /// the connection stays on the machine, as far as this side can see.
    Secret { secret: &'a [u8], accepted: Option<&'a [u8]>, is_local: bool },
    /// TLS has verified the peer's certificate. It must still be compared with the peer's Hello.
    Certificate(CertificateDer<'static>),
}

impl Credentials<'_> {
    fn is_local(&self) -> bool {
        matches!(self, Credentials::Secret { is_local: true, .. })
    }
}

/// The result of a handshake in which both sides have admitted each other.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub peer: Hello,
    pub class: TrafficClass,
    /// If there are keys, the connection must continue in TLS with them.
    pub keys: Option<DerivedKeys>,
}

const MAGIC: [u8; 4] = *b"1WRD";
const PREAMBLE_BYTES: usize = 8;
const DIALLER: &[u8] = b"onceward peer 1: dialler proves";
const LISTENER: &[u8] = b"onceward peer 1: listener proves and decides";
const DIALLER_VERDICT: &[u8] = b"onceward peer 1: dialler decides";
const DIALLER_KEY: &[u8] = b"onceward peer 1: dialler's TLS key";
const LISTENER_KEY: &[u8] = b"onceward peer 1: listener's TLS key";

type Nonce = [u8; 32];
type MacTag = [u8; 32];

#[derive(Serialize, Deserialize)]
struct OpeningMessage {
    hello: Hello,
    to: NodeId,
    class: TrafficClass,
    nonce: Nonce,
}

#[derive(Serialize, Deserialize)]
struct Challenge {
    hello: Hello,
    nonce: Nonce,
}

#[derive(Serialize, Deserialize)]
struct AuthProof {
    mac: Option<MacTag>,
}

#[derive(Serialize, Deserialize)]
struct HandshakeVerdict {
    mac: Option<MacTag>,
    refusal: Option<String>,
}

fn preamble(security: &PeerAuth) -> [u8; PREAMBLE_BYTES] {
    let [version_high, version_low] = PROTOCOL_VERSION.to_be_bytes();
    let kind = match security {
        PeerAuth::Hmac { .. } => 1,
        PeerAuth::Mtls(_) => 2,
    };
    [MAGIC[0], MAGIC[1], MAGIC[2], MAGIC[3], version_high, version_low, kind, 0]
}

async fn read_magic(stream: &mut (impl AsyncRead + Unpin)) -> Result<[u8; PREAMBLE_BYTES], HandshakeError> {
    let mut theirs = [0; PREAMBLE_BYTES];
    stream.read_exact(&mut theirs).await?;
    if theirs[..MAGIC.len()] != MAGIC {
        return Err(HandshakeError::Incompatible("it doesn't speak the peer protocol of Onceward".to_owned()));
    }
    Ok(theirs)
}

fn check_preambles_match(theirs: [u8; PREAMBLE_BYTES], ours: [u8; PREAMBLE_BYTES]) -> Result<(), HandshakeError> {
    let version = u16::from_be_bytes([theirs[4], theirs[5]]);
    if version != PROTOCOL_VERSION {
        let text = format!("it speaks version {version} of the peer protocol, this node version {PROTOCOL_VERSION}");
        return Err(HandshakeError::Incompatible(text));
    }
    if theirs[6..] != ours[6..] {
        let text = "it is set to another kind of peer security (shared secret or TLS) than this node";
        return Err(HandshakeError::Incompatible(text.to_owned()));
    }
    Ok(())
}

/// Exchanges the protocol preamble, as the dialler.
pub(crate) async fn dial_preamble(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    security: &PeerAuth,
) -> Result<(), HandshakeError> {
    let ours = preamble(security);
    stream.write_all(&ours).await?;
    check_preambles_match(read_magic(stream).await?, ours)
}

/// Exchanges the protocol preamble, as the listener. A client of another protocol gets no response. A peer with another
/// version or security mode gets this node's preamble, so that it can report the mismatch.
pub(crate) async fn accept_preamble(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    security: &PeerAuth,
) -> Result<(), HandshakeError> {
    let ours = preamble(security);
    let theirs = read_magic(stream).await?;
    stream.write_all(&ours).await?;
    check_preambles_match(theirs, ours)
}

/// Returns the peer's leaf certificate from the chain that TLS has verified.
pub(crate) fn peer_leaf_certificate(
    chain: Option<&[CertificateDer<'static>]>,
) -> Result<CertificateDer<'static>, HandshakeError> {
    let own = chain.and_then(|chain| chain.first());
    own.cloned().ok_or_else(|| HandshakeError::Unauthenticated("it showed no certificate".to_owned()))
}

/// Performs the dialler's side of the handshake, after the preamble and any TLS handshake.
pub(crate) async fn dial(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    credentials: &Credentials<'_>,
    authorizer: &dyn PeerAuthorizer,
    to: NodeId,
    class: TrafficClass,
) -> Result<Admitted, HandshakeError> {
    let own = authorizer.hello();
    let opening = encode_with_introduction(
        &OpeningMessage { hello: own, to, class, nonce: nonce()? },
        &own,
        authorizer.start_seen(to),
        credentials.is_local(),
    );
    send(stream, &opening).await?;
    let challenge_bytes = receive(stream).await?;
    let (mut challenge, introduction, is_local_there) = decode_with_introduction::<Challenge>(&challenge_bytes)?;
    challenge.hello.introduction = introduction;
    let transcript = Transcript { opening: &opening, challenge: &challenge_bytes };
    send(stream, &encode(&AuthProof { mac: transcript.mac(credentials, DIALLER, None) })).await?;

    let verdict: HandshakeVerdict = decode(&receive(stream).await?)?;
    let refusal = verdict.refusal.as_deref().map(sanitize);
    let proven =
        transcript.verify(credentials, LISTENER, verdict.refusal.as_deref(), verdict.mac, challenge.hello.node);
    match (proven, refusal) {
        // Report a refusal even if it is not authenticated, because that is what a wrong secret looks like. This is
        // safe, because it admits no peer.
        (_, Some(text)) => return Err(HandshakeError::RefusedByPeer(text)),
        (Err(error), None) => return Err(error),
        (Ok(()), None) => {}
    }
    let decision = if challenge.hello.node == to {
        authorizer.on_peer_reached(&challenge.hello);
        match admit(&challenge.hello, authorizer) {
            Ok(()) => authorizer.on_admitted(&challenge.hello).await,
            refused => refused,
        }
    } else {
        Err(format!("node {} answers at the address of node {to}: check the peer addresses", challenge.hello.node))
    };
    send_verdict(stream, &transcript, credentials, DIALLER_VERDICT, &challenge.hello, decision).await?;
    let peer = challenge.hello;
    let is_encrypted = !(credentials.is_local() && is_local_there);
    let keys = is_encrypted.then(|| transcript.derive_keys(credentials, DIALLER_KEY, LISTENER_KEY)).flatten();
    Ok(Admitted { peer, class, keys })
}

/// Performs the listener's side of the handshake, after the preamble and any TLS handshake.
pub(crate) async fn accept(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    credentials: &Credentials<'_>,
    authorizer: &dyn PeerAuthorizer,
) -> Result<Admitted, HandshakeError> {
    let opening_bytes = receive(stream).await?;
    let (mut opening, introduction, is_local_there) = decode_with_introduction::<OpeningMessage>(&opening_bytes)?;
    opening.hello.introduction = introduction;
    let own = authorizer.hello();
    let seen = authorizer.start_seen(opening.hello.node);
    let challenge =
        encode_with_introduction(&Challenge { hello: own, nonce: nonce()? }, &own, seen, credentials.is_local());
    send(stream, &challenge).await?;
    let transcript = Transcript { opening: &opening_bytes, challenge: &challenge };

    let proof: AuthProof = decode(&receive(stream).await?)?;
    if let Err(error) = transcript.verify(credentials, DIALLER, None, proof.mac, opening.hello.node) {
        let refusal = Some(error.to_string());
        send(stream, &encode(&HandshakeVerdict { mac: None, refusal })).await?;
        return Err(error);
    }
    let decision = if opening.hello.node == own.node {
        Err(format!("it calls itself node {}, as this node does", own.node))
    } else if opening.to != own.node {
        Err(format!("this is node {}, not node {}: check the peer addresses", own.node, opening.to))
    } else {
        admit(&opening.hello, authorizer)
    };
    send_verdict(stream, &transcript, credentials, LISTENER, &opening.hello, decision).await?;

    let verdict: HandshakeVerdict = decode(&receive(stream).await?)?;
    transcript.verify(credentials, DIALLER_VERDICT, verdict.refusal.as_deref(), verdict.mac, opening.hello.node)?;
    if let Some(text) = verdict.refusal {
        return Err(HandshakeError::RefusedByPeer(sanitize(&text)));
    }
    let peer = opening.hello;
    authorizer.on_admitted(&peer).await.map_err(|reason| HandshakeError::RefusedHere { node: peer.node, reason })?;
    let is_encrypted = !(credentials.is_local() && is_local_there);
    let keys = is_encrypted.then(|| transcript.derive_keys(credentials, LISTENER_KEY, DIALLER_KEY)).flatten();
    Ok(Admitted { peer, class: opening.class, keys })
}

fn admit(peer: &Hello, authorizer: &dyn PeerAuthorizer) -> Result<(), String> {
    if peer.version != PROTOCOL_VERSION {
        return Err(format!("version {} of the peer protocol instead of {PROTOCOL_VERSION}", peer.version));
    }
    authorizer.admit(peer)
}

/// Sends this side's decision to the peer, authenticated by a MAC. Returns an error if the decision is a refusal.
async fn send_verdict(
    stream: &mut (impl AsyncWrite + Unpin),
    transcript: &Transcript<'_>,
    credentials: &Credentials<'_>,
    role: &[u8],
    peer: &Hello,
    decision: Result<(), String>,
) -> Result<(), HandshakeError> {
    let refusal = decision.err().map(|reason| sanitize(&reason));
    let mac = transcript.mac(credentials, role, refusal.as_deref());
    send(stream, &encode(&HandshakeVerdict { mac, refusal: refusal.clone() })).await?;
    match refusal {
        Some(reason) => Err(HandshakeError::RefusedHere { node: peer.node, reason }),
        None => Ok(()),
    }
}

/// The handshake messages that the MACs of both sides cover, exactly as they were sent.
struct Transcript<'a> {
    opening: &'a [u8],
    challenge: &'a [u8],
}

impl Transcript<'_> {
    fn hash(&self, secret: &[u8], role: &[u8], refusal: Option<&str>) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes keys of any length");
        for part in [role, self.opening, self.challenge, refusal.unwrap_or_default().as_bytes()] {
            mac.update(&(part.len() as u64).to_be_bytes());
            mac.update(part);
        }
        mac
    }

    fn mac(&self, credentials: &Credentials<'_>, role: &[u8], refusal: Option<&str>) -> Option<MacTag> {
        match credentials {
            Credentials::Secret { secret, .. } => Some(self.hash(secret, role, refusal).finalize().into_bytes().into()),
            Credentials::Certificate(_) => None,
        }
    }

    /// Derives the TLS keys of this connection. With a certificate there are none, because TLS is running already.
    fn derive_keys(&self, credentials: &Credentials<'_>, own_role: &[u8], peer_role: &[u8]) -> Option<DerivedKeys> {
        let Credentials::Secret { secret, accepted, .. } = *credentials else { return None };
        let seed = |secret, role| -> Seed { self.hash(secret, role, None).finalize().into_bytes().into() };
        let of_peer = [secret].into_iter().chain(accepted).map(|secret| seed(secret, peer_role));
        Some(DerivedKeys::new(seed(secret, own_role), of_peer))
    }

    /// Verifies the peer's MAC in constant time, or checks that its certificate belongs to the node `peer`.
    fn verify(
        &self,
        credentials: &Credentials<'_>,
        role: &[u8],
        refusal: Option<&str>,
        mac: Option<MacTag>,
        peer: NodeId,
    ) -> Result<(), HandshakeError> {
        match credentials {
            Credentials::Secret { secret, accepted, .. } => {
                let is_proven =
                    |secret| self.hash(secret, role, refusal).verify_slice(&mac.unwrap_or_default()).is_ok();
                if is_proven(secret) || accepted.is_some_and(is_proven) {
                    return Ok(());
                }
                Err(HandshakeError::Unauthenticated("the peer secrets of the two nodes differ".to_owned()))
            }
            Credentials::Certificate(certificate) => verify_certificate_name(certificate, peer).map_err(|error| {
                HandshakeError::Unauthenticated(format!("its certificate is not that of node {peer}: {error}"))
            }),
        }
    }
}

fn nonce() -> io::Result<Nonce> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(io::Error::other)?;
    Ok(nonce)
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("plain values encode")
}

/// Encodes a message, followed by the introduction of the node that sends it, and by whether the connection is local.
fn encode_with_introduction(
    message: &impl Serialize,
    own: &Hello,
    start_seen: Option<NodeStart>,
    is_local: bool,
) -> Vec<u8> {
    let mut bytes = encode(message);
    if let Some(own) = own.introduction {
        bytes.extend(encode(&Introduction { start_seen, ..own }));
        bytes.extend(encode(&is_local));
    }
    bytes
}

fn decode_with_introduction<T: DeserializeOwned>(
    mut bytes: &[u8],
) -> Result<(T, Option<Introduction>, bool), HandshakeError> {
    let message = rmp_serde::from_read(&mut bytes).map_err(decode_error)?;
    let introduction = decode_appended(&mut bytes)?;
    Ok((message, introduction, decode_appended(&mut bytes)?.unwrap_or(false)))
}

/// Takes the next value from `bytes`. Returns `None` at their end, because older releases send fewer values.
fn decode_appended<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<Option<T>, HandshakeError> {
    (!bytes.is_empty()).then(|| rmp_serde::from_read(bytes).map_err(decode_error)).transpose()
}

fn decode_error(_: rmp_serde::decode::Error) -> HandshakeError {
    HandshakeError::Incompatible("an unreadable handshake".to_owned())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, HandshakeError> {
    rmp_serde::from_slice(bytes).map_err(decode_error)
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), HandshakeError> {
    let length = u32::try_from(bytes.len()).expect("handshake frames are small");
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend_from_slice(bytes);
    stream.write_all(&framed).await?;
    Ok(stream.flush().await?)
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, HandshakeError> {
    let length = stream.read_u32().await? as usize;
    if length > HANDSHAKE_FRAME_BYTES_MAX {
        return Err(HandshakeError::Incompatible(format!("a handshake longer than {HANDSHAKE_FRAME_BYTES_MAX} bytes")));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

// A refusal must fit into a handshake frame, together with everything around it.
const _: () = assert!(REFUSAL_TEXT_BYTES_MAX + 256 <= HANDSHAKE_FRAME_BYTES_MAX);

#[cfg(any(test, fuzzing))]
pub mod fuzzing;
#[cfg(test)]
mod tests;
