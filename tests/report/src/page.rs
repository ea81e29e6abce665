//! The HTML report of a run: whether each guarantee held, and where to look if not.
//!
//! It is a single file that needs no network. It needs a script only for the values under the pointer. The templates
//! escape everything that comes from a history.

use std::collections::BTreeMap;

use maud::{DOCTYPE, Markup, PreEscaped, html};
use onceward_checkers::history::{History, Nemesis, Recovery, RecoveryFrom, Run};
use onceward_checkers::verdict::Verdict;

use crate::guarantees::{self, GuaranteeStatus};
use crate::plots;
use crate::text;
use crate::timeline::{Timeline, quantile};

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

pub fn page(history: &History, verdicts: &[Verdict], shortcomings: &[String]) -> String {
    let timeline = Timeline::of(history);
    let outcome = RunSummary::of(verdicts, shortcomings);
    let title = format!("{} · seed {}", outcome.headline(), history.run.as_ref().map_or(0, |run| run.seed));
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (PreEscaped(STYLE)) }
            }
            body {
                main {
                    (header(history, &timeline, &outcome))
                    (guarantee_table(verdicts))
                    (plots::over_time(history, verdicts, &timeline))
                    (nemesis_table(history))
                    (plots::recoveries(history))
                    (plots::buckets(history, &timeline))
                    (files())
                }
                (plots::readout_data(history, &timeline))
                script { (PreEscaped(SCRIPT)) }
            }
        }
    };
    page.into_string()
}

/// The result of the run as a whole.
struct RunSummary {
    violated: Vec<String>,
    untested: Vec<String>,
    kept: usize,
    shortcomings: Vec<String>,
}

impl RunSummary {
    fn of(verdicts: &[Verdict], shortcomings: &[String]) -> RunSummary {
        let with = |status: GuaranteeStatus| {
            let those = verdicts.iter().filter(move |verdict| guarantees::status(verdict) == status);
            those.map(|verdict| verdict.promise.clone()).collect::<Vec<_>>()
        };
        RunSummary {
            violated: with(GuaranteeStatus::Violated),
            untested: with(GuaranteeStatus::Untested),
            kept: with(GuaranteeStatus::Kept).iter().filter(|kept| guarantees::is_guarantee(kept)).count(),
            shortcomings: shortcomings.to_vec(),
        }
    }

    fn headline(&self) -> String {
        if !self.violated.is_empty() {
            return format!("Violated: {}", self.violated.join(", "));
        }
        match (self.shortcomings.is_empty(), self.kept, self.untested.len()) {
            (_, 0, _) => "Nothing was judged".to_owned(),
            (false, _, _) => "Nothing was violated, but not everything was tested".to_owned(),
            (true, kept, 0) => format!("All {kept} promises kept"),
            (true, kept, untested) => format!("{kept} of {} promises kept, the others untested", kept + untested),
        }
    }

    /// A colour class, and a word with the same meaning.
    fn class(&self) -> (&'static str, &'static str) {
        match (self.violated.is_empty(), self.shortcomings.is_empty() && self.kept > 0) {
            (false, _) => ("bad", "Failed"),
            (true, false) => ("doubt", "Incomplete"),
            (true, true) => ("good", "Passed"),
        }
    }
}

fn header(history: &History, timeline: &Timeline, outcome: &RunSummary) -> Markup {
    let (class, word) = outcome.class();
    html! {
        header class=(class) {
            p .kind { "Onceward · " @if simulated(history) { "simulated run" } @else { "partition run" } }
            h1 { span .badge { (word) } " " (outcome.headline()) }
            p .summary { (summary(history, timeline)) }
            @if !outcome.untested.is_empty() {
                p { "Untested, because nothing in this run could show whether they hold: " b { (outcome.untested.join(", ")) } "." }
            }
            @if !outcome.shortcomings.is_empty() {
                p { "The run shows less than it should:" }
                ul { @for reason in &outcome.shortcomings { li { (reason) } } }
            }
            @if let Some(run) = &history.run { (facts(run, timeline)) }
        }
    }
}

/// Whether this is the history of a simulation, which has no start on the wall clock.
fn simulated(history: &History) -> bool {
    history.run.as_ref().is_some_and(|run| run.started_at.is_empty())
}

fn summary(history: &History, timeline: &Timeline) -> String {
    let last_reads = history.operations.iter().filter(|operation| operation.last).count() as u64;
    let calls = history.operations.len() as u64 - last_reads;
    let total = |field: fn(&crate::timeline::Step) -> u32| {
        timeline.steps.iter().map(|step| u64::from(field(step))).sum::<u64>()
    };
    let share = |count: u64| format!("{:.1} %", count as f64 * 100.0 / calls.max(1) as f64);
    let mut summary = format!(
        "{}, of which {} were refused and {} had an unknown outcome; {}, of which {} were repeated; {} injected; {} of the \
         final state.",
        text::counted(calls, "call", "calls"),
        share(total(|step| step.refused)),
        share(total(|step| step.unknown)),
        text::counted(history.deliveries.len() as u64, "delivery", "deliveries"),
        text::count(total(|step| step.repeated)),
        text::counted(history.nemeses.len() as u64, "fault", "faults"),
        text::counted(last_reads, "read", "reads"),
    );
    let unexpected = total(|step| step.unexpected);
    if unexpected > 0 {
        summary.push_str(&format!(" {} answers that a client must never see.", text::count(unexpected)));
    }
    summary
}

fn facts(run: &Run, timeline: &Timeline) -> Markup {
    html! {
        dl .facts {
            div { dt { "Seed" } dd { code { (run.seed) } } }
            div { dt { "Nodes" } dd { (run.nodes) } }
            div { dt { "Data shards" } dd { (run.data_shards) } }
            div { dt { "Planned time" } dd { (text::long(run.duration_ms * 1000)) } }
            div { dt { "Recorded time" } dd { (text::long(timeline.end_us)) } }
            div { dt { "Workload" } dd { (run.workload) } }
            div { dt { "Nemesis" } dd { (run.nemesis) } }
            @if !run.started_at.is_empty() { div { dt { "Started" } dd { (text::to_the_second(&run.started_at)) } } }
            @if !run.version.is_empty() { div { dt { "Version" } dd { (run.version) } } }
        }
        @if !run.command.is_empty() { p .again { "Run it again: " code { (run.command) } } }
    }
}

fn guarantee_table(verdicts: &[Verdict]) -> Markup {
    html! {
        section id="promises" {
            h2 { "Promises" }
            div .wide {
                table .promises {
                    thead { tr { th { "" } th { "Promise" } th { "Verdict" } th { "Judged" } } }
                    tbody { @for verdict in verdicts { (guarantee_row(verdict)) } }
                }
            }
        }
    }
}

fn guarantee_row(verdict: &Verdict) -> Markup {
    let (name, words) = guarantees::description(&verdict.promise);
    let status = guarantees::status(verdict);
    html! {
        tr id=(verdict.promise) {
            th scope="row" { (verdict.promise) }
            td { b { (name) } p .words { (words) } }
            td { span class={ "badge " (status.class()) } { (status.word()) } }
            td .judged {
                @for (what, count) in &verdict.judged { span { b { (text::count(*count)) } " " (what) } }
                @if verdict.measured.len() <= MEASURED_OPEN_MAX { (measured(verdict)) }
                @else { details { summary { "Measured" } (measured(verdict)) } }
            }
        }
        @if !verdict.violations.is_empty() {
            tr .violations { td {} td colspan="3" {
                details open[verdict.violations.len() <= VIOLATIONS_OPEN_MAX] {
                    summary { "Violations" }
                    ol { @for violation in verdict.violations.iter().take(VIOLATIONS_SHOWN_MAX) { li { (sentence(violation)) } } }
                    @if verdict.violations.len() > VIOLATIONS_SHOWN_MAX { p { "The others are in " code { "verdicts.json" } "." } }
                }
            } }
        }
    }
}

/// With at most this many measurements, they are shown without a click.
const MEASURED_OPEN_MAX: usize = 2;

fn measured(verdict: &Verdict) -> Markup {
    html! { @for (what, value) in &verdict.measured { span .measured { (what) ": " (value) } } }
}

/// How many violations are shown without a click.
const VIOLATIONS_OPEN_MAX: usize = 10;
/// The most violations that the page lists. One fault can show in every key, and a page that lists them all would be of
/// no use.
const VIOLATIONS_SHOWN_MAX: usize = 200;

/// Renders a violation. Each time in it links to that position in the plots.
fn sentence(text: &str) -> Markup {
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some((before, at_us, time, after)) = guarantees::next_time(rest) {
        parts.push(html! { (before) a href="#timeline" data-at=(at_us) { (time) } });
        rest = after;
    }
    html! { @for part in &parts { (part) } (rest) }
}

/// All times at which one nemesis acted.
#[derive(Default)]
struct Rounds<'a> {
    rounds: Vec<&'a Nemesis>,
    effects: BTreeMap<&'a str, u64>,
    leader_losses_us: Vec<u64>,
    healings_us: Vec<u64>,
}

impl Rounds<'_> {
    fn had_effect(&self) -> bool {
        self.effects.values().any(|count| *count > 0)
    }
}

fn rounds(history: &History) -> BTreeMap<&str, Rounds<'_>> {
    let mut by_name: BTreeMap<&str, Rounds> = BTreeMap::new();
    for nemesis in &history.nemeses {
        let rounds = by_name.entry(&nemesis.name).or_default();
        rounds.rounds.push(nemesis);
        nemesis.effects.iter().for_each(|effect| *rounds.effects.entry(&effect.name).or_default() += effect.count);
    }
    for Recovery { took_us, after, nemesis, .. } in &history.recoveries {
        let rounds = by_name.entry(nemesis).or_default();
        match after {
            RecoveryFrom::LeaderLoss => rounds.leader_losses_us.push(*took_us),
            RecoveryFrom::Healing => rounds.healings_us.push(*took_us),
        }
    }
    by_name.values_mut().for_each(|rounds| {
        rounds.leader_losses_us.sort_unstable();
        rounds.healings_us.sort_unstable();
    });
    by_name
}

fn nemesis_table(history: &History) -> Markup {
    let rounds = rounds(history);
    if rounds.is_empty() {
        return html! {};
    }
    html! {
        section id="nemeses" {
            h2 { "Nemeses" }
            p .note {
                "What was done to the cluster, which effects show it, and how long the cluster took to recover: "
                "the median and, in brackets, the longest time."
            }
            div .wide {
                table .nemeses {
                    thead { tr {
                        th { "Nemesis" } th .number { "Rounds" } th { "What it did" }
                        th .number { "After leader loss" } th .number { "After healing" } th { "When" }
                    } }
                    tbody { @for (name, rounds) in &rounds { (nemesis_row(name, rounds)) } }
                }
            }
        }
    }
}

fn nemesis_row(name: &str, rounds: &Rounds) -> Markup {
    html! {
        tr {
            th scope="row" { (name) }
            td .number { (rounds.rounds.len()) }
            td .judged {
                @for (effect, count) in &rounds.effects { span { b { (text::count(*count)) } " " (effect.replace('_', " ")) } }
                @if !rounds.had_effect() && !rounds.rounds.is_empty() { span .badge.doubt { "No effect" } }
            }
            td .number { (median_and_worst(&rounds.leader_losses_us)) }
            td .number { (median_and_worst(&rounds.healings_us)) }
            td { @if !rounds.rounds.is_empty() { (times(&rounds.rounds)) } }
        }
    }
}

/// When the nemesis acted, and on what.
fn times(rounds: &[&Nemesis]) -> Markup {
    html! {
        details { summary { "Rounds" } ul .rounds {
            @for round in rounds { li {
                a href="#timeline" data-at=(round.from_us) { (text::clock(round.from_us)) }
                " – " (text::clock(round.until_us)) " " (round.target)
            } }
        } }
    }
}

fn median_and_worst(sorted_us: &[u64]) -> String {
    match sorted_us.last() {
        Some(worst) => format!("{} ({})", text::duration(quantile(sorted_us, 50)), text::duration(*worst)),
        None => "–".to_owned(),
    }
}

fn files() -> Markup {
    html! {
        footer {
            h2 { "Other files" }
            ul {
                li {
                    a href="history.jsonl" { "history.jsonl" }
                    ": everything that was observed, one record per line. The verdicts are based on it."
                }
                li { a href="history.edn" { "history.edn" } ": the same calls in Jepsen's format, for its checkers." }
                li { a href="nemeses.txt" { "nemeses.txt" } ": what was done to the cluster, in order." }
                li { a href="verdicts.json" { "verdicts.json" } ": the verdicts, for programs." }
            }
        }
    }
}
