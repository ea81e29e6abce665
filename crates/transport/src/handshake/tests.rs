use std::sync::Mutex;

use onceward_core::{cluster::Generation, format::Format};
use tokio::io::{DuplexStream, duplex};

use super::*;
use crate::golden::assert_wire;

struct TestAuthorizer {
    hello: Hello,
    verdict: Result<(), String>,
    seen: Mutex<Option<Hello>>,
}

impl TestAuthorizer {
    fn for_node(node: u16) -> TestAuthorizer {
        TestAuthorizer { hello: hello(node), verdict: Ok(()), seen: Mutex::new(None) }
    }
}

impl PeerAuthorizer for TestAuthorizer {
    fn hello(&self) -> Hello {
        self.hello
    }

    fn admit(&self, peer: &Hello) -> Result<(), String> {
        *self.seen.lock().unwrap() = Some(*peer);
        self.verdict.clone()
    }
}

fn hello(node: u16) -> Hello {
    Hello {
        version: PROTOCOL_VERSION,
        introduction: None,
        cluster_id: Some(0xfedc_ba98_7654_3210_0123_4567_89ab_cdef),
        node: NodeId(node),
        generation: Generation(2),
        incarnation: u128::MAX - u128::from(node),
    }
}

const SECRET: Credentials<'static> =
    Credentials::Secret { secret: b"a secret of the cluster", accepted: None, is_local: false };
const OTHER: Credentials<'static> =
    Credentials::Secret { secret: b"a secret of another one", accepted: None, is_local: false };

type Dialled = Result<Hello, HandshakeError>;
type Accepted = Result<(Hello, TrafficClass), HandshakeError>;

async fn run_handshake(
    dialler: &TestAuthorizer,
    listener: &TestAuthorizer,
    to: u16,
    secrets: (&Credentials<'_>, &Credentials<'_>),
) -> (Dialled, Accepted) {
    let (mut left, mut right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let (dialled, accepted) = tokio::join!(
        dial(&mut left, secrets.0, dialler, NodeId(to), TrafficClass::Control),
        accept(&mut right, secrets.1, listener)
    );
    (dialled.map(|admitted| admitted.peer), accepted.map(|admitted| (admitted.peer, admitted.class)))
}

#[test]
fn hello_and_preamble_match_the_golden_file() {
    assert_wire("preamble_hmac", &preamble(&PeerAuth::Hmac { secret: Vec::new(), accepted: None }));
    for (name, hello) in [("hello_standby", Hello { cluster_id: None, ..hello(1) }), ("hello_member", hello(3))] {
        assert_wire(name, &encode(&hello));
        assert_eq!(decode::<Hello>(&encode(&hello)).unwrap(), hello);
    }
}

#[test]
fn macs_match_the_golden_file_and_differ_by_role_and_refusal() {
    let transcript = Transcript { opening: b"opening", challenge: b"challenge" };
    let dialler = transcript.mac(&SECRET, DIALLER, None).unwrap();
    assert_wire("proof_dialler", &dialler);
    assert_ne!(Some(dialler), transcript.mac(&SECRET, LISTENER, None));
    assert_ne!(transcript.mac(&SECRET, LISTENER, None), transcript.mac(&SECRET, LISTENER, Some("no")));
    assert_ne!(Some(dialler), transcript.mac(&OTHER, DIALLER, None));
}

#[tokio::test]
async fn handshake_gives_each_side_the_identity_of_the_other() {
    let (one, two) = (TestAuthorizer::for_node(1), TestAuthorizer::for_node(2));
    let (dialled, accepted) = run_handshake(&one, &two, 2, (&SECRET, &SECRET)).await;
    assert_eq!(dialled.unwrap(), hello(2));
    assert_eq!(accepted.unwrap(), (hello(1), TrafficClass::Control));
    assert_eq!(*one.seen.lock().unwrap(), Some(hello(2)));
    assert_eq!(*two.seen.lock().unwrap(), Some(hello(1)));
}

#[tokio::test]
async fn wrong_secret_fails_on_both_sides_before_authorization() {
    let (one, two) = (TestAuthorizer::for_node(1), TestAuthorizer::for_node(2));
    let (dialled, accepted) = run_handshake(&one, &two, 2, (&SECRET, &OTHER)).await;
    assert!(matches!(dialled, Err(HandshakeError::RefusedByPeer(text)) if text.contains("secrets")));
    assert!(matches!(accepted, Err(HandshakeError::Unauthenticated(_))));
    assert!(one.seen.lock().unwrap().is_none() && two.seen.lock().unwrap().is_none());
}

#[tokio::test]
async fn refusal_by_either_side_is_reported_to_the_other() {
    let refusing =
        |node| TestAuthorizer { verdict: Err("another cluster\n".to_owned()), ..TestAuthorizer::for_node(node) };
    let (dialled, accepted) = run_handshake(&TestAuthorizer::for_node(1), &refusing(2), 2, (&SECRET, &SECRET)).await;
    assert!(matches!(dialled, Err(HandshakeError::RefusedByPeer(text)) if text == "another cluster "));
    assert!(matches!(accepted, Err(HandshakeError::RefusedHere { node: NodeId(1), .. })));

    let (dialled, accepted) = run_handshake(&refusing(1), &TestAuthorizer::for_node(2), 2, (&SECRET, &SECRET)).await;
    assert!(matches!(dialled, Err(HandshakeError::RefusedHere { node: NodeId(2), .. })));
    assert!(matches!(accepted, Err(HandshakeError::RefusedByPeer(text)) if text == "another cluster "));
}

#[tokio::test]
async fn peer_with_an_unexpected_id_a_duplicate_id_or_another_version_is_refused() {
    let (dialled, _) =
        run_handshake(&TestAuthorizer::for_node(1), &TestAuthorizer::for_node(3), 2, (&SECRET, &SECRET)).await;
    assert!(matches!(dialled, Err(HandshakeError::RefusedByPeer(text)) if text.contains("this is node 3, not node 2")));

    let (dialled, _) =
        run_handshake(&TestAuthorizer::for_node(2), &TestAuthorizer::for_node(2), 2, (&SECRET, &SECRET)).await;
    assert!(matches!(dialled, Err(HandshakeError::RefusedByPeer(text)) if text.contains("calls itself node 2")));

    let newer =
        TestAuthorizer { hello: Hello { version: PROTOCOL_VERSION + 1, ..hello(1) }, ..TestAuthorizer::for_node(1) };
    let (dialled, _) = run_handshake(&newer, &TestAuthorizer::for_node(2), 2, (&SECRET, &SECRET)).await;
    assert!(
        matches!(dialled, Err(HandshakeError::RefusedByPeer(text)) if text.contains(&format!("version {}", newer.hello.version)))
    );
}

/// A listener without the secret responds with the proof that the dialler itself sent.
#[tokio::test]
async fn reflected_proof_fails_authentication() {
    let (mut left, mut right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let one = TestAuthorizer::for_node(1);
    let attacker = async {
        let opening: OpeningMessage = decode(&receive(&mut right).await.unwrap()).unwrap();
        send(&mut right, &encode(&Challenge { hello: hello(2), nonce: opening.nonce })).await.unwrap();
        let proof: AuthProof = decode(&receive(&mut right).await.unwrap()).unwrap();
        send(&mut right, &encode(&HandshakeVerdict { mac: proof.mac, refusal: None })).await.unwrap();
    };
    let (dialled, ()) = tokio::join!(dial(&mut left, &SECRET, &one, NodeId(2), TrafficClass::Data), attacker);
    assert!(matches!(dialled, Err(HandshakeError::Unauthenticated(_))));
    assert!(one.seen.lock().unwrap().is_none());
}

/// A client without the secret has recorded a complete handshake, and replays the dialler's messages.
#[tokio::test]
async fn replayed_handshake_fails_authentication() {
    let (mut left, mut heard_left) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let (mut right, mut heard_right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let (one, two) = (TestAuthorizer::for_node(1), TestAuthorizer::for_node(2));
    let relay = async {
        let opening = relay_frame(&mut heard_left, &mut heard_right).await;
        relay_frame(&mut heard_right, &mut heard_left).await;
        let proof = relay_frame(&mut heard_left, &mut heard_right).await;
        relay_frame(&mut heard_right, &mut heard_left).await;
        relay_frame(&mut heard_left, &mut heard_right).await;
        [opening, proof]
    };
    let (dialled, accepted, recorded) = tokio::join!(
        dial(&mut left, &SECRET, &one, NodeId(2), TrafficClass::Data),
        accept(&mut right, &SECRET, &two),
        relay
    );
    assert!(dialled.is_ok() && accepted.is_ok());

    let (mut replaying, mut right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let replay = async {
        for frame in &recorded {
            send(&mut replaying, frame).await.unwrap();
        }
        receive(&mut replaying).await.unwrap();
        decode::<HandshakeVerdict>(&receive(&mut replaying).await.unwrap()).unwrap()
    };
    let (accepted, verdict) = tokio::join!(accept(&mut right, &SECRET, &two), replay);
    assert!(matches!(accepted, Err(HandshakeError::Unauthenticated(_))));
    assert!(verdict.refusal.is_some() && verdict.mac.is_none());
}

async fn relay_frame(from: &mut DuplexStream, to: &mut DuplexStream) -> Vec<u8> {
    let frame = receive(from).await.unwrap();
    send(to, &frame).await.unwrap();
    frame
}

#[tokio::test]
async fn oversized_handshake_frame_is_rejected_without_being_read() {
    let (mut left, mut right) = duplex(16);
    left.write_u32(HANDSHAKE_FRAME_BYTES_MAX as u32 + 1).await.unwrap();
    let accepted = accept(&mut right, &SECRET, &TestAuthorizer::for_node(2)).await;
    assert!(matches!(accepted, Err(HandshakeError::Incompatible(_))));
}

#[tokio::test]
async fn build_info_reaches_the_peer_and_is_ignored_by_the_format_2_release() {
    let build = crate::BuildInfo { version: [0, 2, 0], max_format: Format::THREE };
    let newer = Hello { introduction: Some(Introduction { build, start: 7, start_seen: None }), ..hello(1) };
    let (one, two) = (TestAuthorizer { hello: newer, ..TestAuthorizer::for_node(1) }, TestAuthorizer::for_node(2));
    assert_eq!(run_handshake(&one, &two, 2, (&SECRET, &SECRET)).await.1.unwrap().0, newer);
    let (dialled, accepted) = run_handshake(&two, &one, 1, (&SECRET, &SECRET)).await;
    assert_eq!(dialled.unwrap().build(), build);
    assert_eq!(accepted.unwrap().0.build().version_string(), "0.1.0");

    let challenge = Challenge { hello: newer, nonce: [1; 32] };
    let bytes = encode_with_introduction(&challenge, &newer, Some(NodeStart { incarnation: 3, number: 9 }), false);
    assert_eq!(decode::<Challenge>(&bytes).unwrap().hello, hello(1));
    let appended: String = bytes[encode(&challenge).len()..].iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(appended, "939293000200030792c4100000000000000000000000000000000309c2");
}

fn introduced(node: u16) -> TestAuthorizer {
    let introduction =
        Introduction { build: crate::BuildInfo::of_this_binary(Format::NEWEST), start: 7, start_seen: None };
    TestAuthorizer {
        hello: Hello { introduction: Some(introduction), ..hello(node) },
        ..TestAuthorizer::for_node(node)
    }
}

/// Runs a handshake, and returns the keys of the dialler and the listener.
async fn keys_of(credentials: [&Credentials<'_>; 2]) -> [Option<DerivedKeys>; 2] {
    let (mut left, mut right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let (one, two) = (introduced(1), introduced(2));
    let (dialled, accepted) = tokio::join!(
        dial(&mut left, credentials[0], &one, NodeId(2), TrafficClass::Data),
        accept(&mut right, credentials[1], &two)
    );
    [dialled.unwrap().keys, accepted.unwrap().keys]
}

async fn completes_tls(dialler: Option<DerivedKeys>, listener: Option<DerivedKeys>) -> bool {
    let (left, right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
    let connect = dialler.unwrap().connector().connect(crate::security::certificate_name(NodeId(2)), left);
    let (dialled, accepted) = tokio::join!(connect, listener.unwrap().acceptor().accept(right));
    dialled.is_ok() && accepted.is_ok()
}

#[tokio::test]
async fn connection_is_encrypted_unless_both_sides_call_it_local() {
    for sides in [[false, false], [false, true], [true, false], [true, true]] {
        let secrets = sides.map(|is_local| Credentials::Secret { secret: b"a secret", accepted: None, is_local });
        let keys = keys_of(secrets.each_ref()).await;
        assert_eq!(keys.map(|keys| keys.is_none()), [sides == [true, true]; 2], "{sides:?}");
    }
}

#[tokio::test]
async fn derived_keys_match_between_neighbouring_steps_of_a_rotation() {
    let (old, new): (&[u8], &[u8]) = (b"the old secret", b"the new secret");
    let steps = [(old, None), (old, Some(new)), (new, Some(old)), (new, None)]
        .map(|(secret, accepted)| Credentials::Secret { secret, accepted, is_local: false });
    for pair in steps.windows(2) {
        for credentials in [[&pair[0], &pair[1]], [&pair[1], &pair[0]]] {
            let [dialler, listener] = keys_of(credentials).await;
            assert!(completes_tls(dialler, listener).await);
        }
    }
}

#[tokio::test]
async fn derived_keys_fit_neither_another_connection_nor_the_other_role() {
    let keys = || keys_of([&SECRET; 2]);
    let ([dialler, _], [_, listener]) = (keys().await, keys().await);
    assert!(!completes_tls(dialler, listener).await);
    let transcript = Transcript { opening: b"opening", challenge: b"challenge" };
    let of_dialler = || transcript.derive_keys(&SECRET, DIALLER_KEY, LISTENER_KEY);
    assert!(!completes_tls(of_dialler(), of_dialler()).await);
}

/// The seeds were computed with Python's `hmac`.
#[tokio::test]
async fn derived_keys_match_those_of_another_implementation() {
    let seed = |hex: &str| std::array::from_fn(|at| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap());
    let dialler = seed("39a4ec4640cfd4b21bf62cf7b574e01fa520cc0d9b0b66aa1e837c1f78370b9b");
    let listener = seed("a752e68eaf672fa9bda7bd36fd86d34ae62bf5a6a6219335902f478952f5a10a");
    let transcript = Transcript { opening: b"opening", challenge: b"challenge" };
    let derived = transcript.derive_keys(&SECRET, DIALLER_KEY, LISTENER_KEY);
    assert!(completes_tls(derived, Some(DerivedKeys::new(listener, [dialler]))).await);
}

/// A proxy rewrites what follows the Opening and the Challenge, so that each side would choose clear text.
#[tokio::test]
async fn handshake_that_was_changed_to_ask_for_clear_text_fails_authentication() {
    let local = Credentials::Secret { secret: b"a secret of the cluster", accepted: None, is_local: true };
    for (shown, is_local) in [(hello(1), false), (introduced(1).hello, true)] {
        let (mut left, mut heard_left) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
        let (mut right, mut heard_right) = duplex(HANDSHAKE_FRAME_BYTES_MAX);
        let (one, two) = (introduced(1), introduced(2));
        let proxy = async {
            let opening: OpeningMessage = decode(&receive(&mut heard_left).await.unwrap()).unwrap();
            send(&mut heard_right, &encode_with_introduction(&opening, &shown, None, is_local)).await.unwrap();
            let challenge: Challenge = decode(&receive(&mut heard_right).await.unwrap()).unwrap();
            send(&mut heard_left, &encode_with_introduction(&challenge, &shown, None, is_local)).await.unwrap();
            relay_frame(&mut heard_left, &mut heard_right).await;
            relay_frame(&mut heard_right, &mut heard_left).await;
        };
        let (dialled, accepted, ()) = tokio::join!(
            dial(&mut left, &SECRET, &one, NodeId(2), TrafficClass::Data),
            accept(&mut right, &local, &two),
            proxy
        );
        assert!(dialled.is_err() && matches!(accepted, Err(HandshakeError::Unauthenticated(_))));
    }
}
