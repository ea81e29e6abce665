//! A sliding window over a link's latest samples, so that neither a short stall nor one lucky probe decides anything.

use super::map::{LinkFault, LinkLatency, UNREACHABLE_MS};

const WINDOW_SAMPLES: usize = 6;
/// The low estimate of a link's round trip is the time that at least this many samples in the window have reached.
const SAMPLES_FOR_LOW_ESTIMATE: usize = 4;
/// A link whose latest sample is this slow is ruled out as an alternative to another, whatever its earlier samples
/// were.
pub(super) const STALLED_MS: u16 = 450;
/// A traffic class that is this slow counts as broken, because this is the default deadline of a call.
const FAULTY_MS: u16 = 2_000;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LinkSample {
    pub control_ms: u16,
    pub slowest_ms: u16,
    /// How much of the round trip the load on the two nodes explains.
    pub load_ms: u16,
}

impl LinkSample {
    fn subtract_load_delay(self, ms: u16) -> u16 {
        if ms == UNREACHABLE_MS { ms } else { ms.saturating_sub(self.load_ms) }
    }

    fn fault(self) -> Option<LinkFault> {
        let kind = if self.control_ms >= FAULTY_MS { LinkFault::Silent } else { LinkFault::OnlyHeartbeats };
        (self.subtract_load_delay(self.slowest_ms) >= FAULTY_MS).then_some(kind)
    }
}

/// The latest samples of one link, newest first.
#[derive(Default)]
pub(super) struct SampleWindow([LinkSample; WINDOW_SAMPLES]);

impl SampleWindow {
    pub(super) fn record(&mut self, last: LinkSample) -> LinkLatency {
        self.0.rotate_right(1);
        self.0[0] = last;
        let (mut net, mut gross) = (
            self.0.map(|sample| sample.subtract_load_delay(sample.slowest_ms)),
            self.0.map(|sample| sample.slowest_ms),
        );
        net.sort_unstable();
        gross.sort_unstable();
        LinkLatency {
            least_ms: net[WINDOW_SAMPLES - SAMPLES_FOR_LOW_ESTIMATE],
            most_ms: gross[WINDOW_SAMPLES / 2].max(if last.slowest_ms >= STALLED_MS { last.slowest_ms } else { 0 }),
            fault: last.fault().filter(|fault| self.0.iter().all(|sample| sample.fault() == Some(*fault))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_raises_the_high_estimate_at_once_and_the_low_estimate_only_if_it_lasts() {
        let mut window = SampleWindow::default();
        let links = [500, 1_000, 1_500, 2_000, 2, 2, 2]
            .map(|slowest_ms| window.record(LinkSample { slowest_ms, control_ms: 2, load_ms: 80 }));
        assert_eq!(links.map(|link| link.least_ms), [0, 0, 0, 420, 420, 420, 0]);
        assert_eq!((links[0].most_ms, links[3].fault), (500, None));
    }
}
