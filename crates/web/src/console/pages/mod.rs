//! What the console looks like, with a file for each page. Nothing here asks or changes anything.

pub mod audit;
pub mod cluster;
pub mod gates;
pub mod keys;
pub mod limits;
pub mod policies;
pub mod policy;
pub mod webhooks;

use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use onceward_http::problem::Problem;
use onceward_traffic::Tally;
use serde_json::json;

use crate::{
    page,
    page::{Frame, sentence},
};

const PAGES: &[(&str, &str)] = &[
    ("/console", "Limits"),
    ("/console/policies", "Policies"),
    ("/console/keys", "Keys"),
    ("/console/gates", "Gates"),
    ("/console/webhooks", "Webhooks"),
    ("/console/cluster", "Cluster"),
    ("/console/audit", "Audit"),
];

/// An error, as a page.
pub struct Trouble(Problem);

impl From<Problem> for Trouble {
    fn from(problem: Problem) -> Trouble {
        Trouble(problem)
    }
}

impl IntoResponse for Trouble {
    fn into_response(self) -> Response {
        let content = html! {
            h1 { "That did not work" }
            (wrong(&self.0))
            p { a href="/console" { "Back to the console" } }
        };
        (self.0.status, page(Viewer::Local, "Console", content)).into_response()
    }
}

/// Who sees a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Viewer {
    Unknown,
    /// With a token, which can be forgotten again.
    SignedIn,
    /// Somebody at a machine whose node has no tokens.
    Local,
}

pub fn page(viewer: Viewer, title: &str, content: Markup) -> Markup {
    let frame = Frame {
        root: "/console",
        name: "Onceward",
        title,
        pages: if viewer == Viewer::Unknown { &[] } else { PAGES },
        signs_out: viewer == Viewer::SignedIn,
        styles: &[page::PLOT_STYLE],
        scripts: &[page::PLOT, page::CONSOLE],
    };
    frame.around(&content)
}

pub fn sign_in(why: Option<&Problem>) -> Markup {
    html! {
        h1 { "Sign in" }
        @if let Some(problem) = why { (wrong(problem)) }
        p { "Enter a token of this cluster with the right " code { "cluster" } ". It stays in this browser until you sign out." }
        form method="post" action="/console/session" {
            label for="token" { "Token" }
            input #token name="token" type="password" required autocomplete="current-password" spellcheck="false";
            button { "Sign in" }
        }
    }
}

pub fn wrong(problem: &Problem) -> Markup {
    html! { p.notice.bad role="alert" { (sentence(&problem.detail)) } }
}

fn warning(text: &str) -> Markup {
    html! { p.notice.warning.url { strong { "Warning:" } " " (text) } }
}

fn done(what: &str) -> Markup {
    let text = match what {
        "changed" => "The policy is changed. Every check from now on uses it.",
        "filled" => "The key has all its tokens again.",
        "settled" => "The key is completed. Its retries get the answer that you entered.",
        "freed" => "The key is free. The next request with it does the work.",
        _ => return html! {},
    };
    html! { p.notice role="status" { (text) } }
}

/// A part that is read again every two seconds.
fn live(path: &str, part: &Markup) -> Markup {
    html! {
        p.live { button.plain type="button" data-pause { "Pause" } span.quiet { "Updated every two seconds." } }
        div hx-get=(path) hx-trigger="every 2s" { (part) }
    }
}

/// Checks by time. The script draws them from the data; the text says the same in short.
fn chart(id: &str, tallies: &[Tally], slot_s: u64, text: &str) -> Markup {
    let list = |count: fn(&Tally) -> u64| tallies.iter().map(count).collect::<Vec<_>>();
    let data =
        json!({ "slot": slot_s, "allowed": list(|tally| tally.allowed), "refused": list(|tally| tally.refused) });
    html! {
        figure.chart id=(id) hx-preserve="true" role="img" aria-label=(text) {}
        div hidden data-chart=(id) data-points=(data.to_string()) {}
    }
}

fn part(of: u64, all: u64) -> String {
    if all == 0 { "none".to_owned() } else { format!("{:.1} %", of as f64 * 100.0 / all as f64) }
}

fn number(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            // A narrow space that no line ends at.
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_grouped_and_parts_are_percent() {
        assert_eq!([7, 1_000, 12_345_678].map(number), ["7", "1\u{202f}000", "12\u{202f}345\u{202f}678"]);
        assert_eq!([part(1, 8), part(0, 0)], ["12.5 %", "none"]);
    }
}
