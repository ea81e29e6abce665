use std::collections::HashSet;
use std::time::Duration;

use futures::FutureExt;

use super::*;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

fn call(calls: &Arc<CallQueue>, body: &[u8], timeout: Duration) -> futures::future::BoxFuture<'static, CallResult> {
    calls.clone().call(1, ShardId(0), Bytes::copy_from_slice(body), Instant::now() + timeout, None).boxed()
}

fn drain(outbox: &impl Outbox) -> Vec<Frame> {
    let mut batch = Vec::new();
    outbox.drain(&mut batch);
    batch
}

#[tokio::test]
async fn failed_call_is_not_sent_if_still_queued_and_has_an_unknown_outcome_otherwise() {
    let calls = Arc::new(CallQueue::default());
    assert!(matches!(call(&calls, b"", Duration::ZERO).await, Err(CallError::NotSent(_))));
    assert!(drain(&*calls).is_empty(), "what timed out while waiting is never sent");

    let mut drained = call(&calls, b"a", Duration::from_millis(300));
    assert!((&mut drained).now_or_never().is_none());
    assert_eq!(drain(&*calls).len(), 1);
    assert_eq!(drained.await, Err(CallError::TimedOut));

    let (mut sent, mut waiting) = (call(&calls, b"s", LONG_TIMEOUT), call(&calls, b"w", LONG_TIMEOUT));
    assert!((&mut sent).now_or_never().is_none());
    assert_eq!(drain(&*calls).len(), 1);
    assert!((&mut waiting).now_or_never().is_none());
    calls.close("gone");
    assert_eq!(sent.await, Err(CallError::Lost("gone".to_owned())));
    assert_eq!(waiting.await, Err(CallError::NotSent("gone".to_owned())));
    assert_eq!(call(&calls, b"", LONG_TIMEOUT).await, Err(CallError::NotSent("gone".to_owned())));
    assert_eq!(calls.queue_sizes(), (0, 0, 0));
}

#[tokio::test]
async fn dropped_call_is_removed_from_the_queue_and_never_sent() {
    let calls = Arc::new(CallQueue::default());
    let mut waiting = call(&calls, b"xyz", LONG_TIMEOUT);
    assert!((&mut waiting).now_or_never().is_none());
    assert_eq!(calls.queue_sizes(), (1, 3, 0));
    drop(waiting);
    assert_eq!(calls.queue_sizes(), (0, 0, 0));
    assert!(drain(&*calls).is_empty());

    let mut sent = call(&calls, b"xyz", LONG_TIMEOUT);
    assert!((&mut sent).now_or_never().is_none());
    drain(&*calls);
    assert_eq!(calls.queue_sizes(), (0, 0, 1));
    drop(sent);
    assert_eq!(calls.queue_sizes(), (0, 0, 0));
}

#[tokio::test]
async fn the_queue_is_bounded_by_count_and_by_bytes() {
    let calls = Arc::new(CallQueue::default());
    let body = vec![0; QUEUED_CALL_BYTES_MAX / 4];
    let mut kept: Vec<_> = (0..4).map(|_| call(&calls, &body, LONG_TIMEOUT)).collect();
    kept.iter_mut().for_each(|call| assert!(call.now_or_never().is_none()));
    assert!(matches!(call(&calls, b"x", LONG_TIMEOUT).now_or_never(), Some(Err(CallError::NotSent(_)))));
    kept.clear();
    for _ in 0..QUEUED_CALLS_MAX {
        let mut waiting = call(&calls, b"", LONG_TIMEOUT);
        assert!((&mut waiting).now_or_never().is_none());
        kept.push(waiting);
    }
    assert!(matches!(call(&calls, b"", LONG_TIMEOUT).now_or_never(), Some(Err(CallError::NotSent(_)))));
}

/// Timeouts, drops, the writer and the end of the connection race each other. Whichever wins, a call that is reported
/// as not sent never reached the writer, and a call that the writer took is never reported as not sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn not_sent_is_reported_for_exactly_the_calls_that_the_writer_never_took() {
    for _ in 0..20 {
        let calls = Arc::new(CallQueue::default());
        let callers: Vec<_> = (0..400_u64)
            .map(|number| {
                let call = call(&calls, &number.to_be_bytes(), Duration::from_micros(number * 7));
                tokio::spawn(async move { (number, call.await) })
            })
            .collect();
        let writer = {
            let calls = calls.clone();
            tokio::task::spawn_blocking(move || {
                let mut taken = HashSet::new();
                let mut batch = Vec::new();
                let mut rounds = 0;
                while calls.drain(&mut batch) {
                    for frame in batch.drain(..) {
                        let Frame::Request { body, .. } = frame else { panic!("only requests were queued") };
                        assert!(taken.insert(u64::from_be_bytes(body[..].try_into().unwrap())), "sent twice");
                    }
                    rounds += 1;
                    if rounds == 3_000 {
                        calls.close("gone");
                    }
                    std::thread::yield_now();
                }
                taken
            })
        };
        let taken = writer.await.unwrap();
        for caller in callers {
            let (number, outcome) = caller.await.unwrap();
            let not_sent = matches!(outcome, Err(CallError::NotSent(_)));
            assert_eq!(not_sent, !taken.contains(&number), "call {number}: {outcome:?}");
        }
        assert_eq!(calls.queue_sizes(), (0, 0, 0));
    }
}

#[tokio::test]
async fn response_queue_overflow_closes_the_connection() {
    let responses = ResponseQueue::default();
    let body = Bytes::from(vec![0; 8 << 20]);
    for id in 0..8 {
        responses.push(Frame::Response { id, body: body.clone() }, None);
    }
    assert!(!responses.overflowed());
    responses.push(Frame::Response { id: 9, body }, None);
    assert!(responses.overflowed());
    assert!(drain(&responses).is_empty());
}
