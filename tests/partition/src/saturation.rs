//! Records when the processors that a run may use have no time to spare.

use std::{fs, time::Duration};

use onceward_checkers::history::{Record, Saturation};
use rustix::thread::sched_getaffinity;
use tokio::time::sleep;

use crate::recorder::Recorder;

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// Processors that are idle for less than this are saturated.
const IDLE_PERCENT_MIN: u64 = 5;

/// Records intervals of CPU saturation until the future is dropped. On a system without `/proc/stat`, nothing counts as
/// saturated.
pub(crate) async fn watch(recorder: Recorder) -> Option<()> {
    let allowed = sched_getaffinity(None).ok()?;
    let sample =
        || Some((recorder.now_us(), ticks(&fs::read_to_string("/proc/stat").ok()?, |cpu| allowed.is_set(cpu))));
    loop {
        let (from_us, before) = sample()?;
        sleep(SAMPLE_EVERY).await;
        let (until_us, after) = sample()?;
        if 100 * after.idle.saturating_sub(before.idle) < IDLE_PERCENT_MIN * after.all.saturating_sub(before.all) {
            recorder.record(Record::Saturation(Saturation { from_us, until_us }));
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Ticks {
    idle: u64,
    all: u64,
}

/// Adds up the lines of these processors in `/proc/stat`. A processor that waits for a disk is idle.
fn ticks(stat: &str, is_allowed: impl Fn(usize) -> bool) -> Ticks {
    let mut ticks = Ticks::default();
    for (cpu, columns) in stat.lines().filter_map(|line| line.strip_prefix("cpu")?.split_once(' ')) {
        if cpu.parse().is_ok_and(&is_allowed) {
            let columns = || columns.split(' ').filter_map(|column| column.parse::<u64>().ok());
            ticks.idle += columns().skip(3).take(2).sum::<u64>();
            ticks.all += columns().take(8).sum::<u64>();
        }
    }
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_count_only_cpus_in_the_affinity_mask() {
        let stat = "cpu  9 9 9 9 9 9 9 9 0 0\ncpu0 0 0 0 900 0 0 0 0 0 0\ncpu1 50 1 20 4 2 0 3 20 7 0\nintr 5 1\n";
        assert_eq!(ticks(stat, |cpu| cpu == 1), Ticks { idle: 6, all: 100 });
    }
}
