//! Entry points that let the fuzzer reach the handshake, which is not in the public API. cargo-fuzz compiles this
//! module by setting `cfg(fuzzing)`. The tests compile it as well, so that it stays up to date. It is not part of the
//! normal crate.

use std::fmt::Debug;

use futures::executor::block_on;
use onceward_core::cluster::Generation;

use super::*;

/// Admits every authenticated peer.
struct AdmitAll;

impl PeerAuthorizer for AdmitAll {
    fn hello(&self) -> Hello {
        Hello {
            version: PROTOCOL_VERSION,
            introduction: None,
            cluster_id: Some(7),
            node: NodeId(1),
            generation: Generation(0),
            incarnation: 11,
        }
    }

    fn admit(&self, _: &Hello) -> Result<(), String> {
        Ok(())
    }
}

const SECRET: &[u8] = b"a secret that no stranger knows";
const CREDENTIALS: Credentials<'static> = Credentials::Secret { secret: SECRET, accepted: None, is_local: false };

/// Simulates a client without the secret that dials this node and sends `input`.
///
/// # Panics
/// Panics if the client is admitted.
pub fn stranger_dials(mut input: &[u8]) {
    let stream = &mut tokio::io::join(&mut input, tokio::io::sink());
    let admitted = block_on(async {
        accept_preamble(stream, &PeerAuth::Hmac { secret: SECRET.to_vec(), accepted: None }).await?;
        accept(stream, &CREDENTIALS, &AdmitAll).await
    });
    assert_refused(admitted);
}

/// Simulates a server without the secret that responds with `input` when this node dials node 2.
///
/// # Panics
/// Panics if the server is accepted as that node.
pub fn stranger_answers(mut input: &[u8]) {
    let stream = &mut tokio::io::join(&mut input, tokio::io::sink());
    let admitted = block_on(async {
        dial_preamble(stream, &PeerAuth::Hmac { secret: SECRET.to_vec(), accepted: None }).await?;
        dial(stream, &CREDENTIALS, &AdmitAll, NodeId(2), TrafficClass::Data).await
    });
    assert_refused(admitted);
}

fn assert_refused(admitted: Result<impl Debug, HandshakeError>) {
    let error = admitted.expect_err("nobody is admitted without the secret");
    assert!(error.to_string().len() <= REFUSAL_TEXT_BYTES_MAX + 256, "a line of the log is bounded");
}

/// Decodes `bytes` as each kind of handshake message, and encodes again whatever it could decode.
///
/// # Panics
/// Panics if the new encoding decodes to a different value.
pub fn handshake_messages(bytes: &[u8]) {
    assert_round_trip::<OpeningMessage>(bytes);
    assert_round_trip::<Challenge>(bytes);
    assert_round_trip::<AuthProof>(bytes);
    assert_round_trip::<HandshakeVerdict>(bytes);
}

fn assert_round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    if let Ok(message) = decode::<T>(bytes) {
        let written = encode(&message);
        let read = decode::<T>(&written).expect("what was written is readable");
        assert_eq!(encode(&read), written);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn framed(message: &impl Serialize) -> Vec<u8> {
        let message = encode(message);
        [&(message.len() as u32).to_be_bytes()[..], &message].concat()
    }

    #[test]
    fn well_formed_handshake_with_a_wrong_mac_is_refused() {
        let preamble = preamble(&PeerAuth::Hmac { secret: Vec::new(), accepted: None });
        let hello = Hello { node: NodeId(2), ..AdmitAll.hello() };
        let opening = OpeningMessage { hello, to: NodeId(1), class: TrafficClass::Data, nonce: [0; 32] };
        let proof = AuthProof { mac: Some([0; 32]) };
        stranger_dials(&[&preamble[..], &framed(&opening), &framed(&proof)].concat());
        let challenge = Challenge { hello, nonce: [0; 32] };
        let verdict = HandshakeVerdict { mac: Some([0; 32]), refusal: None };
        stranger_answers(&[&preamble[..], &framed(&challenge), &framed(&verdict)].concat());
        for message in [encode(&opening), encode(&verdict)] {
            handshake_messages(&message);
        }
    }
}
