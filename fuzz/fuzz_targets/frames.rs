//! Fuzzes the input from peers: frames of each traffic class, handshakes, and the bodies of every RPC method. Nothing
//! may panic or use more memory than the limit of its traffic class. Everything that decodes must survive a round trip.

#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use onceward_fuzz::{assert_bounded, dispatch, memory_bytes_max};
use onceward_transport::{
    TrafficClass,
    frame::{Frame, FrameDecoder, FrameError, body_bytes_max},
    fuzzing as transport,
    limits::HEAD_BYTES_MAX,
};

const READERS: &[fn(&[u8])] = &[
    |stream| traffic_class(TrafficClass::Data, stream),
    |stream| traffic_class(TrafficClass::Control, stream),
    |stream| traffic_class(TrafficClass::Snapshot, stream),
    frame,
    |said| bounded(said, transport::stranger_dials),
    |said| bounded(said, transport::stranger_answers),
    |bytes| bounded(bytes, transport::handshake_messages),
    |body| bounded(body, onceward_consensus::fuzzing::peer_messages),
    |body| bounded(body, onceward_shard::fuzzing::peer_messages),
];

fuzz_target!(|input: &[u8]| dispatch(READERS, input));

fn bounded(bytes: &[u8], read: fn(&[u8])) {
    assert_bounded(memory_bytes_max(bytes), || read(bytes));
}

/// Decodes a stream of frames that arrives in chunks. The first byte of the input gives the chunk size.
fn traffic_class(traffic_class: TrafficClass, input: &[u8]) {
    let Some((&chunk_bytes, stream)) = input.split_first() else { return };
    // The decoder may reserve memory for a frame's declared length, in addition to the bytes that have arrived.
    let received_bytes_max = body_bytes_max(traffic_class) + HEAD_BYTES_MAX + memory_bytes_max(stream);
    assert_bounded(received_bytes_max, || {
        let whole = frames(traffic_class, stream, stream.len());
        assert_eq!(
            frames(traffic_class, stream, usize::from(chunk_bytes)),
            whole,
            "where a stream is cut makes no difference"
        );
        for frame in whole.0 {
            assert_round_trips(traffic_class, &frame);
        }
    });
}

/// Returns the frames of a stream, and whether decoding ended with an error.
fn frames(class: TrafficClass, stream: &[u8], chunk_bytes: usize) -> (Vec<Frame>, bool) {
    let (decoder, mut received) = (FrameDecoder::new(class), BytesMut::new());
    let mut frames = Vec::new();
    for chunk in stream.chunks(chunk_bytes.max(1)) {
        received.extend_from_slice(chunk);
        loop {
            match decoder.next(&mut received) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return (frames, true),
            }
        }
    }
    (frames, false)
}

fn frame(bytes: &[u8]) {
    if let Ok(frame) = Frame::decode(Bytes::copy_from_slice(bytes)) {
        assert!(frame.body().len() <= bytes.len());
        assert_round_trips(TrafficClass::Data, &frame);
    }
}

fn assert_round_trips(class: TrafficClass, frame: &Frame) {
    let mut written = BytesMut::new();
    frame.encode_head(&mut written);
    written.extend_from_slice(frame.body());
    let read: Result<Option<Frame>, FrameError> = FrameDecoder::new(class).next(&mut written);
    assert_eq!(read.expect("what was written is readable").as_ref(), Some(frame));
    assert!(written.is_empty());
}
