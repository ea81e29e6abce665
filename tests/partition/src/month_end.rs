//! How wall clocks are set, so that a month ends while one of them is a month ahead.

use std::time::Duration;

use time::{Date, OffsetDateTime, Time};

/// A clock that is this far ahead is in a later month, however long the months are.
pub const AHEAD_MS: i64 = 32 * 86_400_000;

/// Returns how far clocks that show this time must jump, so that their month in UTC ends after `left`.
pub fn jump_ms(wall_ms: u64, left: Duration) -> i64 {
    let now_ms = wall_ms.cast_signed();
    let today = OffsetDateTime::from_unix_timestamp(now_ms / 1_000).expect("the year is below 9999").date();
    let last = today.replace_day(today.month().length(today.year())).ok();
    let first = last.and_then(Date::next_day).expect("another month follows");
    let end_ms = first.with_time(Time::MIDNIGHT).assume_utc().unix_timestamp() * 1_000;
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
