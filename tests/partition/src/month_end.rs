//! Computes the wall-clock offsets that make a month end while one node's clock is a month ahead.

use std::time::Duration;

use jiff::{Timestamp, tz::TimeZone};

/// A clock that is this far ahead is in a later month, however long the months are.
pub const AHEAD_MS: i64 = 32 * 86_400_000;

/// Returns how far clocks that show this time must jump, so that their month in UTC ends after `left`.
pub fn jump_ms(wall_ms: u64, left: Duration) -> i64 {
    let now_ms = wall_ms.cast_signed();
    let now = Timestamp::from_millisecond(now_ms).expect("the year is below 9999").to_zoned_datetime(TimeZone::UTC);
    let end = now.last_of_month().and_then(|last| last.tomorrow()?.start_of_day()).expect("another month follows");
    let end_ms = end.timestamp().as_millisecond();
    (end_ms - left.as_millis() as i64 - now_ms).max(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_jump_to_shortly_before_the_next_month_and_never_back() {
        let (march_2028, jump_ms) = (1_835_481_600_000, |wall_ms| jump_ms(wall_ms, Duration::from_secs(2)));
        assert_eq!(jump_ms(march_2028 - 29 * 86_400_000), 29 * 86_400_000 - 2_000);
        assert_eq!(jump_ms(march_2028 - 1), 0);
        assert_eq!(jump_ms(march_2028), 31 * 86_400_000 - 2_000);
    }
}
