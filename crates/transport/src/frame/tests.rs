use proptest::prelude::*;

use super::*;
use crate::golden::assert_wire;

fn encoded(frame: &Frame) -> Vec<u8> {
    let mut out = BytesMut::new();
    frame.encode_head(&mut out);
    out.extend_from_slice(frame.body());
    out.to_vec()
}

#[test]
fn frame_encoding_matches_the_golden_file() {
    let (body, message) = (Bytes::from_static(b"body"), Bytes::from_static(b"no"));
    let extremes = (u64::MAX, u8::MAX, ShardId(u16::MAX), u32::MAX);
    let request =
        |(id, method, shard, timeout_ms)| Frame::Request { id, method, shard, timeout_ms, body: body.clone() };
    let golden = [
        ("request", request((7, 3, ShardId(8), 250))),
        ("request_of_extremes", request(extremes)),
        ("answer", Frame::Response { id: 300, body: Bytes::new() }),
        ("part", Frame::Part { id: 300, body: body.clone() }),
        ("refused", Frame::Refused { id: 1, code: RefusalCode::WrongMember, message: message.clone() }),
        ("lost", Frame::Lost { id: 1, message }),
        ("ping", Frame::Ping),
        ("pong", Frame::Pong),
    ];
    for (name, frame) in golden {
        assert_wire(name, &encoded(&frame));
        let mut received = BytesMut::from(&encoded(&frame)[..]);
        assert_eq!(FrameDecoder::new(TrafficClass::Data).next(&mut received).unwrap(), Some(frame));
    }
}

#[test]
fn timestamps_are_encoded_as_pings_and_pongs_for_older_releases() {
    let head = |frame| encoded(&frame).split_off(PREFIX_BYTES + CHECKSUM_BYTES);
    assert_eq!(head(Frame::Stamp { ms: 7 }), [0x95, 7, 5, 0, 0, 0]);
    assert_eq!(head(Frame::Late { bound_ms: 7 }), [0x95, 7, 6, 0, 0, 0]);
}

#[test]
fn longest_frame_head_fits_the_size_limit() {
    let frame = Frame::Request {
        id: u64::MAX,
        method: 255,
        shard: ShardId(u16::MAX),
        timeout_ms: u32::MAX,
        body: Bytes::new(),
    };
    assert_eq!(encoded(&frame).len(), PREFIX_BYTES + CHECKSUM_BYTES + HEAD_BYTES_MAX);
}

#[test]
fn oversized_frame_is_rejected_before_memory_is_allocated() {
    for class in TrafficClass::ALL {
        let length = u32::try_from(CHECKSUM_BYTES + HEAD_BYTES_MAX + body_bytes_max(class) + 1).unwrap();
        let mut received = BytesMut::from(&length.to_be_bytes()[..]);
        received.put_u32(crc32c::crc32c(&length.to_be_bytes()));
        assert!(matches!(FrameDecoder::new(class).next(&mut received), Err(FrameError::TooLong { .. })));
        assert!(received.capacity() < 1024);
    }
}

fn frames() -> impl Strategy<Value = Frame> {
    let body = || proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    prop_oneof![
        (any::<u64>(), any::<u8>(), any::<u16>(), any::<u32>(), body()).prop_map(
            |(id, method, shard, timeout_ms, body)| Frame::Request {
                id,
                method,
                shard: ShardId(shard),
                timeout_ms,
                body
            }
        ),
        (any::<u64>(), body()).prop_map(|(id, body)| Frame::Response { id, body }),
        (any::<u64>(), body()).prop_map(|(id, body)| Frame::Part { id, body }),
        (any::<u64>(), 1..=4u8, body()).prop_map(|(id, code, message)| Frame::Refused {
            id,
            code: RefusalCode::from_u8(code).unwrap(),
            message
        }),
        (any::<u64>(), body()).prop_map(|(id, message)| Frame::Lost { id, message }),
        Just(Frame::Ping),
        Just(Frame::Pong),
        (1..=u64::MAX).prop_map(|ms| Frame::Stamp { ms }),
        (1..=u64::MAX).prop_map(|bound_ms| Frame::Late { bound_ms }),
    ]
}

/// Decodes a stream that arrives in chunks of the given length, and returns its frames and any error.
fn decode_in_chunks(stream: &[u8], chunk: usize) -> (Vec<Frame>, Option<FrameError>) {
    let decoder = FrameDecoder::new(TrafficClass::Data);
    let mut received = BytesMut::new();
    let mut found = Vec::new();
    for chunk in stream.chunks(chunk) {
        received.extend_from_slice(chunk);
        loop {
            match decoder.next(&mut received) {
                Ok(Some(frame)) => found.push(frame),
                Ok(None) => break,
                Err(error) => return (found, Some(error)),
            }
        }
    }
    (found, None)
}

proptest! {
    #[test]
    fn frames_round_trip_however_the_stream_is_chunked(sent in proptest::collection::vec(frames(), 1..8), chunk in 1..64usize) {
        let stream: Vec<u8> = sent.iter().flat_map(encoded).collect();
        let (found, error) = decode_in_chunks(&stream, chunk);
        prop_assert!(error.is_none());
        prop_assert_eq!(found, sent);
    }

    #[test]
    fn decoding_random_bytes_never_panics_or_yields_more_than_the_input(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let body_bytes = |frame: &Frame| frame.body().len();
        if let Ok(frame) = Frame::decode(Bytes::from(bytes.clone())) {
            prop_assert!(body_bytes(&frame) < bytes.len());
        }
        let (found, _) = decode_in_chunks(&bytes, 7);
        prop_assert!(found.iter().map(body_bytes).sum::<usize>() <= bytes.len());
    }

    #[test]
    fn flipped_bit_is_detected_in_the_frame_that_contains_it(
        sent in proptest::collection::vec(frames(), 1..6), bit in any::<prop::sample::Index>(), cut in any::<prop::sample::Index>(),
    ) {
        let mut stream: Vec<u8> = sent.iter().flat_map(encoded).collect();
        let bit = bit.index(stream.len() * 8);
        stream[bit / 8] ^= 1 << (bit % 8);
        stream.truncate(cut.index(stream.len()) + 1);
        let untouched = (bit / 8).min(stream.len());
        let (found, error) = decode_in_chunks(&stream, stream.len());
        let ends = sent.iter().scan(0, |end, frame| {
            *end += encoded(frame).len();
            Some(*end)
        });
        let ends: Vec<usize> = ends.collect();
        let whole = ends.iter().take_while(|end| **end <= untouched).count();
        prop_assert_eq!(&found, &sent[..whole]);
        // With a wrong length, the decoder may wait forever for the end of a frame.
        let came_whole = ends.get(whole).is_some_and(|end| *end <= stream.len());
        prop_assert!(error.is_some() || !came_whole);
    }
}
