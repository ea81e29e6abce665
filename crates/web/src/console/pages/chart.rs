//! Charts of rates over time. `console.js` draws the lines, and the legend shows the values without JavaScript.

use maud::{Markup, html};
use onceward_duration::format_duration;
use onceward_traffic::CheckCounts;
use serde::Serialize;
use serde_json::json;

use crate::page::{text::format_decimal, ui};

/// The window in seconds over which the current rate is averaged.
const RECENT_S: u64 = 10;

#[derive(Serialize)]
pub struct Series {
    pub name: String,
    /// The name of the colour, which is both a CSS class and a CSS variable.
    pub colour: &'static str,
    /// The count in each time slot, oldest first.
    pub counts: Vec<u64>,
}

pub struct Chart<'c> {
    pub id: &'c str,
    pub title: &'c str,
    pub slot_s: u64,
    pub series: Vec<Series>,
}

impl<'c> Chart<'c> {
    pub fn from_checks(id: &'c str, tallies: &[CheckCounts], slot_s: u64) -> Chart<'c> {
        let series = |name: &str, colour, count: fn(&CheckCounts) -> u64| Series {
            name: name.to_owned(),
            colour,
            counts: tallies.iter().map(count).collect(),
        };
        let mut all =
            vec![series("Allowed", "one", |tally| tally.allowed), series("Denied", "bad", |tally| tally.refused)];
        if tallies.iter().any(|tally| tally.would_refuse > 0) {
            all.push(series("Would be denied", "two", |tally| tally.would_refuse));
        }
        Chart { id, title: "Checks", slot_s, series: all }
    }

    /// Returns the sum of a series over the last [`RECENT_S`] seconds, or its last slot if that is longer.
    pub fn recent_sum(&self, series: usize) -> u64 {
        self.series[series].counts.iter().rev().take(self.recent_slots() as usize).sum()
    }

    fn recent_slots(&self) -> u64 {
        (RECENT_S / self.slot_s).max(1)
    }

    /// Formats a sum from [`Chart::recent_sum`] as a rate per second.
    pub fn format_rate(&self, recent: u64) -> String {
        format!("{}/s", format_decimal(recent as f64 / (self.recent_slots() * self.slot_s) as f64))
    }

    /// Renders the chart in rates per second, with the current rates in the legend.
    pub fn card(&self) -> Markup {
        self.render_scaled_card(self.slot_s, "/s", |series| self.format_rate(self.recent_sum(series)))
    }

    /// Renders the chart. The lines show the counts divided by `divisor`, and `value` returns the legend text of a
    /// series.
    pub fn render_scaled_card(&self, divisor: u64, unit: &str, value: impl Fn(usize) -> String) -> Markup {
        let slots = self.series.first().map_or(0, |series| series.counts.len()) as u64;
        let span = format!("Last {}", format_duration(slots * self.slot_s * 1_000));
        let data = json!({ "slot": self.slot_s, "divisor": divisor, "unit": unit, "series": self.series });
        let body = html! {
            ul.legend { @for (at, series) in self.series.iter().enumerate() { (ui::legend_entry(series.colour, &series.name, &value(at))) } }
            div.chart id=(self.id) hx-preserve="true" role="img" aria-label=(format!("{}. {span}", self.title)) {}
            div hidden data-chart=(self.id) data-points=(data.to_string()) {}
        };
        ui::card(self.title, &span, body)
    }
}
