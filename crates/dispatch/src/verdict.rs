//! Decides what happens to a delivery after an attempt. It is a pure function of the response, the number of attempts
//! so far, and a random number for jitter.

use std::time::Duration;

use onceward_core::webhooks::{DeliveryVerdict, Preset};

use crate::{
    bounds::{DISCORD_WAIT_MAX, JITTER_PERCENT, POSTPONE_BY, RETRY_AFTER_MAX},
    sender::{AttemptResponse, ReceiverDirective},
};

const NOT_FOUND: u16 = 404;
const GONE: u16 = 410;

/// Adjusts a response by the rules of Discord: prefers its own header to `Retry-After`, and disables the endpoint after
/// a 404, which forbids calling that webhook again.
pub(crate) fn apply_chat_service_rules(mut response: AttemptResponse, preset: Option<Preset>) -> AttemptResponse {
    if preset == Some(Preset::Discord) {
        response.retry_after = response.reset_after.or(response.retry_after).map(|asked| asked.min(DISCORD_WAIT_MAX));
        if response.status == NOT_FOUND {
            response.directive = Some(ReceiverDirective::Disable);
        }
    }
    response
}

/// Decides whether a delivery has succeeded, is retried or has failed for good. `tries` is the number of scheduled
/// attempts before this one. The response's head decides, even if its body breaks off.
pub(crate) fn verdict(response: &AttemptResponse, tries: u16, schedule: &[Duration], nonce: u64) -> DeliveryVerdict {
    match response.status {
        _ if response.directive == Some(ReceiverDirective::Disable) => DeliveryVerdict::Gone,
        200..300 => DeliveryVerdict::Succeeded,
        GONE => DeliveryVerdict::Gone,
        _ if response.directive == Some(ReceiverDirective::Abort) => DeliveryVerdict::Refused,
        _ => verdict_after_failure(response, tries, schedule, nonce),
    }
}

/// Like [`verdict`], but for an inbox event. The upstream was written for the provider's webhooks, so 410 and
/// `webhook-delivery` don't stop the retries.
pub(crate) fn inbox_verdict(
    response: &AttemptResponse,
    tries: u16,
    schedule: &[Duration],
    nonce: u64,
) -> DeliveryVerdict {
    if (200..300).contains(&response.status) {
        DeliveryVerdict::Succeeded
    } else {
        verdict_after_failure(response, tries, schedule, nonce)
    }
}

fn verdict_after_failure(response: &AttemptResponse, tries: u16, schedule: &[Duration], nonce: u64) -> DeliveryVerdict {
    let Some(delay) = schedule.get(usize::from(tries)) else { return DeliveryVerdict::Exhausted };
    DeliveryVerdict::Retry { after_us: wait_us(response, *delay, nonce) }
}

/// The verdict on a failure that doesn't count as an attempt of the retry schedule. After an early retry, the scheduled one
/// stays, unless `Retry-After` ends later.
pub(crate) fn postponement(response: &AttemptResponse, is_early: bool, nonce: u64) -> DeliveryVerdict {
    DeliveryVerdict::Postponed {
        after_us: wait_us(response, if is_early { Duration::ZERO } else { POSTPONE_BY }, nonce),
    }
}

/// Returns the wait that the receiver has asked for, which may be zero.
pub(crate) fn requested_wait(response: &AttemptResponse) -> Duration {
    response.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX)
}

fn wait_us(response: &AttemptResponse, delay: Duration, nonce: u64) -> u64 {
    u64::try_from(jittered(delay, nonce).max(requested_wait(response)).as_micros()).unwrap_or(u64::MAX)
}

/// Makes a delay longer or shorter by up to [`JITTER_PERCENT`].
fn jittered(delay: Duration, nonce: u64) -> Duration {
    const PARTS: u64 = 1 << 20;
    let spread = delay * JITTER_PERCENT as u32 / 100;
    let part = (nonce % (2 * PARTS + 1)) as f64 / PARTS as f64;
    delay - spread + spread.mul_f64(part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::DispatchConfig, failure::AttemptFailure};

    const SECOND_US: u64 = 1_000_000;

    fn verdict_for(status: u16, tries: u16, retry_after_s: Option<u64>) -> DeliveryVerdict {
        let response = AttemptResponse {
            status,
            retry_after: retry_after_s.map(Duration::from_secs),
            ..AttemptResponse::default()
        };
        // This nonce gives no jitter.
        verdict(&response, tries, &DispatchConfig::default().schedule, 1 << 20)
    }

    fn retry_s(seconds: u64) -> DeliveryVerdict {
        DeliveryVerdict::Retry { after_us: seconds * SECOND_US }
    }

    /// A delivery that always fails must not be retried for ever.
    #[test]
    fn delivery_is_exhausted_after_the_last_scheduled_retry() {
        let pauses_s = [5, 300, 1_800, 7_200, 18_000, 36_000, 50_400, 72_000, 86_400];
        for (tries, pause_s) in (0..).zip(pauses_s) {
            assert_eq!(verdict_for(500, tries, None), retry_s(pause_s));
        }
        for tries in [9, 10, u16::MAX] {
            assert_eq!(verdict_for(500, tries, None), DeliveryVerdict::Exhausted);
        }
    }

    #[test]
    fn a_2xx_means_success_and_410_means_gone() {
        for status in [200, 204, 299] {
            assert_eq!(verdict_for(status, 9, None), DeliveryVerdict::Succeeded);
        }
        assert_eq!(verdict_for(410, 0, None), DeliveryVerdict::Gone);
        for status in [0, 100, 199, 300, 301, 302, 304, 307, 400, 404, 409, 429, 500, 503] {
            assert_eq!(verdict_for(status, 0, None), retry_s(5), "{status}");
        }
        for (status, expected) in [(200, DeliveryVerdict::Succeeded), (410, DeliveryVerdict::Gone)] {
            let cut = AttemptResponse { status, failure: Some(AttemptFailure::Closed), ..AttemptResponse::default() };
            assert_eq!(verdict(&cut, 9, &DispatchConfig::default().schedule, 0), expected);
        }
    }

    #[test]
    fn retry_after_extends_the_delay_up_to_a_day_but_never_shortens_it() {
        assert_eq!(verdict_for(503, 0, Some(60)), retry_s(60));
        assert_eq!(verdict_for(429, 1, Some(60)), retry_s(300));
        assert_eq!(verdict_for(503, 0, Some(u64::MAX)), retry_s(86_400));
        assert_eq!(verdict_for(503, 9, Some(60)), DeliveryVerdict::Exhausted);
    }

    #[test]
    fn receiver_can_abort_one_message_or_disable_the_endpoint() {
        let verdict_for = |status, directive| {
            let response = AttemptResponse { status, directive: Some(directive), ..AttemptResponse::default() };
            verdict(&response, 0, &DispatchConfig::default().schedule, 0)
        };
        assert_eq!(
            [200, 500].map(|status| verdict_for(status, ReceiverDirective::Disable)),
            [DeliveryVerdict::Gone; 2]
        );
        assert_eq!(
            [200, 500].map(|status| verdict_for(status, ReceiverDirective::Abort)),
            [DeliveryVerdict::Succeeded, DeliveryVerdict::Refused]
        );
    }

    #[test]
    fn retry_delays_have_20_percent_jitter_in_both_directions() {
        let delay = Duration::from_secs(10);
        assert_eq!(jittered(delay, 0), Duration::from_secs(8));
        assert_eq!(jittered(delay, 1 << 20), delay);
        assert_eq!(jittered(delay, 1 << 21), Duration::from_secs(12));
        for nonce in [1, u64::MAX, u64::MAX / 3, 123_456_789_123] {
            assert!((8.0..=12.0).contains(&jittered(delay, nonce).as_secs_f64()));
        }
    }
}
