//! The output of a run for people: a page to look at, a history that Jepsen's checkers can read, the list of nemeses in
//! order, and the verdicts as JSON.
//!
//! It turns a history and its verdicts into files. It doesn't judge anything itself.

mod buckets;
mod edn;
mod guarantees;
mod jepsen;
mod page;
mod plot;
mod plots;
mod text;
mod timeline;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use onceward_checkers::history::{History, Nemesis, Record};
use onceward_checkers::verdict::Verdict;

/// Writes `index.html`, `history.edn`, `nemeses.txt` and `verdicts.json` into `dir`, which must exist. Each of
/// `shortcomings` is a sentence that says why the run proves less than it should.
pub fn write(dir: &Path, history: &History, verdicts: &[Verdict], shortcomings: &[String]) -> io::Result<()> {
    std::fs::write(dir.join("index.html"), page::page(history, verdicts, shortcomings))?;
    std::fs::write(dir.join("verdicts.json"), serde_json::to_vec_pretty(verdicts)?)?;
    std::fs::write(dir.join("nemeses.txt"), nemeses(history))?;
    let mut edn = BufWriter::new(File::create(dir.join("history.edn"))?);
    jepsen::write(&mut edn, history)?;
    edn.flush()
}

/// Writes `history.jsonl`, for callers that did not record one during the run.
pub fn write_history(path: &Path, history: &History) -> io::Result<()> {
    let mut out = BufWriter::new(File::create(path)?);
    records(history).try_for_each(|record| record.write(&mut out))?;
    out.flush()
}

fn records(history: &History) -> impl Iterator<Item = Record> {
    let run = history.run.iter().cloned().map(Record::Run);
    run.chain(history.operations.iter().cloned().map(Record::Operation))
        .chain(history.deliveries.iter().cloned().map(Record::Delivery))
        .chain(history.state_hashes.iter().cloned().map(Record::StateHash))
        .chain(history.nemeses.iter().cloned().map(Record::Nemesis))
        .chain(history.leaders.iter().cloned().map(Record::Leader))
        .chain(history.isolations.iter().cloned().map(Record::Isolation))
        .chain(history.recoveries.iter().cloned().map(Record::Recovery))
        .chain(history.lasting_faults.iter().cloned().map(Record::LastingFault))
        .chain(history.saturations.iter().copied().map(Record::Saturation))
        .chain(history.upstream_calls.iter().cloned().map(Record::ApiCall))
        .chain(history.forwarded_events.iter().cloned().map(Record::HandOver))
        .chain(history.replicas.iter().cloned().map(Record::Replica))
        .chain(history.restores.iter().copied().map(Record::Restore))
        .chain(history.wall_clocks.iter().copied().map(Record::WallClock))
        .chain(history.thresholds.iter().cloned().map(Record::Threshold))
        .chain(history.closed.iter().cloned().map(Record::Closed))
        .chain(history.starts.iter().copied().map(Record::Start))
        .chain(history.members.iter().copied().map(Record::Members))
}

/// What was done to the cluster, in order, with one line for each nemesis.
fn nemeses(history: &History) -> String {
    let mut nemeses: Vec<&Nemesis> = history.nemeses.iter().collect();
    nemeses.sort_by_key(|nemesis| (nemesis.from_us, nemesis.until_us));
    nemeses.into_iter().map(line).collect()
}

fn line(nemesis: &Nemesis) -> String {
    let (from, until) = (text::clock_ms(nemesis.from_us), text::clock_ms(nemesis.until_us));
    let effects: Vec<String> =
        nemesis.effects.iter().map(|effect| format!("{} {}", effect.name, effect.count)).collect();
    format!("{from:>12} – {until:>12}  {:<20} {:<40} {}\n", nemesis.name, nemesis.target, effects.join(", "))
}
