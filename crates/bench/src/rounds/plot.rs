//! Draws the SVG plot: a throughput bar for each workload and system, followed by the latencies at each rate.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, PreEscaped, html};

use super::results::{BenchmarkResults, Sample, format_thousands, median};
use crate::{plan::Rate, systems::System, workloads::Workload};

const WIDTH: f64 = 820.0;
/// The x coordinate where the bars start. System names go to the left of it.
const LEFT: f64 = 190.0;
/// The x coordinate where the longest bar ends. Value labels may go to the right of it.
const RIGHT: f64 = 740.0;
const TITLE: f64 = 28.0;
const ROW: f64 = 28.0;
const GAP: f64 = 14.0;

type SamplesBySystem = BTreeMap<System, Vec<Sample>>;

/// One section of the plot. Its y coordinates start at 0 and grow downwards.
struct Panel {
    height: f64,
    shapes: Markup,
}

/// Returns the plot as an SVG document.
pub fn draw(results: &BenchmarkResults) -> String {
    let workloads: BTreeSet<Workload> = results.throughput.keys().map(|(workload, _)| *workload).collect();
    let throughput = workloads.into_iter().map(|workload| throughput_panel(results, workload));
    let latency = results.latency.iter().map(|(rate, systems)| latency_panel(*rate, systems));
    let mut height = 0.0;
    let panels = throughput.chain(latency).map(|panel| {
        let top = height;
        height += panel.height + GAP;
        html! { g transform={ "translate(0 " (top) ")" } { (panel.shapes) } }
    });
    let panels: Vec<Markup> = panels.collect();
    let document = html! {
        svg xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (WIDTH) " " (height) } role="img"
            aria-label="Operations per second and latencies of the systems compared; the tables have the same figures" {
            style { (PreEscaped(include_str!("plot.css"))) }
            @for panel in panels { (panel) }
        }
    };
    document.into_string()
}

fn throughput_panel(results: &BenchmarkResults, workload: Workload) -> Panel {
    let by_connections: Vec<(usize, &SamplesBySystem)> = results
        .throughput
        .iter()
        .filter(|((plotted, _), _)| *plotted == workload)
        .map(|((_, connections), systems)| (*connections, systems))
        .collect();
    let systems: BTreeSet<System> = by_connections.iter().flat_map(|(_, systems)| systems.keys().copied()).collect();
    let all = by_connections.iter().flat_map(|(_, systems)| systems.values().flatten());
    let most = all.map(|sample| sample.per_s).fold(1.0, f64::max);
    let place = |per_s: f64| LEFT + (RIGHT - LEFT) * per_s / most;
    let thickness = (ROW - 6.0) / by_connections.len() as f64;
    let connections: Vec<String> = by_connections.iter().map(|(connections, _)| connections.to_string()).collect();
    let bar = |samples: &[Sample], top: f64| {
        let per_s = median(samples, |sample| sample.per_s);
        let ends = samples.iter().map(|sample| place(sample.per_s));
        let (least, most) = ends.fold((WIDTH, 0.0), |(least, most): (f64, f64), x| (least.min(x), most.max(x)));
        let middle = top + thickness / 2.0;
        html! {
            rect .bar x=(LEFT) y=(round_to_tenth(top)) width=(round_to_tenth(place(per_s) - LEFT)) height=(round_to_tenth(thickness - 1.0)) {}
            path .spread d={ "M" (round_to_tenth(least)) " " (round_to_tenth(middle)) "H" (round_to_tenth(most)) } {}
            text .value x=(round_to_tenth(most + 5.0)) y=(round_to_tenth(middle + 4.0)) { (format_thousands(per_s)) }
        }
    };
    let title = format!("{}: operations/s", workload.name());
    let note = format!("from above: {} connections; lines show all rounds", connections.join(", "));
    panel_with_system_rows(&title, &note, systems, |system| {
        html! {
            @for (number, (_, systems)) in by_connections.iter().enumerate() {
                @if let Some(samples) = systems.get(&system) { (bar(samples, number as f64 * thickness)) }
            }
        }
    })
}

fn latency_panel(rate: Rate, systems: &SamplesBySystem) -> Panel {
    /// The logarithmic axis spans four powers of ten, from 0.1 ms to 1 s.
    const DECADES: f64 = 4.0;
    let place = |ms: f64| LEFT + (RIGHT - LEFT) * ((ms.max(0.1) * 10.0).log10() / DECADES).min(1.0);
    let row = |samples: &[Sample]| {
        let latencies = [|s: &Sample| s.p50_ms, |s: &Sample| s.p99_ms, |s: &Sample| s.p999_ms];
        let places = latencies.map(|latency| round_to_tenth(place(median(samples, latency))));
        html! {
            @if median(samples, |sample| sample.p999_ms).is_finite() {
                path .range d={ "M" (places[0]) " 9H" (places[2]) } {}
                @for x in places { circle .dot cx=(x) cy="9" r="4" {} }
            } @else {
                text .value x=(LEFT) y="13" { "does not keep up" }
            }
        }
    };
    let title = format!("many keys at {rate}: latency");
    let note = "median, 99 % and 99.9 %, from 0.1 ms to 1 s; lines mark 1, 10 and 100 ms";
    let mut panel = panel_with_system_rows(&title, note, systems.keys().copied(), |system| row(&systems[&system]));
    let bottom = panel.height;
    panel.shapes = html! {
        @for ms in [1.0, 10.0, 100.0] { path .grid d={ "M" (round_to_tenth(place(ms))) " " (TITLE) "V" (bottom) } {} }
        (panel.shapes)
    };
    panel
}

/// Builds a panel with a title and a row for each system.
fn panel_with_system_rows(
    title: &str,
    note: &str,
    systems: impl IntoIterator<Item = System>,
    row: impl Fn(System) -> Markup,
) -> Panel {
    let systems: Vec<System> = systems.into_iter().collect();
    let shapes = html! {
        text .title x="0" y="16" { (title) }
        text .note x=(WIDTH) y="16" text-anchor="end" { (note) }
        @for (number, system) in systems.iter().enumerate() {
            g .own[*system == System::Onceward] transform={ "translate(0 " (TITLE + number as f64 * ROW) ")" } {
                text x="0" y="13" { (system.name()) }
                (row(*system))
            }
        }
    };
    Panel { height: TITLE + systems.len() as f64 * ROW, shapes }
}

fn round_to_tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}
