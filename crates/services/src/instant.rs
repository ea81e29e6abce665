//! Timestamps in API responses: RFC 3339 in UTC with milliseconds (<https://www.rfc-editor.org/rfc/rfc3339>). They are
//! only for display, and no decision depends on them.

use std::fmt;

use onceward_core::time::utc_from_unix_ms;
use serde::{Serialize, Serializer};

/// The last millisecond that RFC 3339 can represent with its four-digit year.
const WALL_MS_MAX: u64 = 253_402_300_799_999;

/// A timestamp for display, in milliseconds since 1970. It comes from some node's wall clock, which may be wrong by any
/// amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Instant(u64);

impl Instant {
    pub fn from_wall_ms(wall_ms: u64) -> Instant {
        Instant(wall_ms.min(WALL_MS_MAX))
    }

    pub fn wall_ms(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}Z", utc_from_unix_ms(self.0).expect("it lies before the year 10000"))
    }
}

impl Serialize for Instant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_wall_clock_time_is_formatted_as_rfc_3339() {
        for (wall_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (1_767_323_045_006, "2026-01-02T03:04:05.006Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
            (253_402_300_800_000, "9999-12-31T23:59:59.999Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(Instant::from_wall_ms(wall_ms).to_string(), text);
        }
    }
}
