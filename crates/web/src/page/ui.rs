//! The parts that the pages are made of. `style.css` has a section for each.

use maud::{Markup, Render, html};
use onceward_http::problem::Problem;

use super::{
    form::{ENCODED, Form, ORIGINAL, query},
    icon::{self, Icon},
    text::sentence,
};

/// What a colour means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Warning,
    Info,
    Good,
    Neutral,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Tone::Bad => "bad",
            Tone::Warning => "warning",
            Tone::Info => "info",
            Tone::Good => "good",
            Tone::Neutral => "neutral",
        }
    }

    pub fn icon(self) -> Icon {
        match self {
            Tone::Bad | Tone::Warning => icon::ALERT,
            Tone::Info | Tone::Neutral => icon::INFO,
            Tone::Good => icon::CHECK,
        }
    }
}

/// The title of a page, with a line below it and its buttons beside it.
pub fn heading(title: &str, about: impl Render, actions: impl Render) -> Markup {
    html! { div.heading { div { h1 { (title) } div.about { (about) } } div.actions { (actions) } } }
}

/// The link from a page to the list that it belongs to.
pub fn back(address: &str, name: &str) -> Markup {
    html! { a.back href=(address) { (icon::BACK) (name) } }
}

/// `aside` stands beside the title.
pub fn card(title: &str, aside: impl Render, body: Markup) -> Markup {
    html! { section.card { div.title { h2 { (title) } div.aside { (aside) } } (body) } }
}

pub fn badge(tone: Tone, text: impl Render) -> Markup {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

/// The status code of an answer. 0 stands for no answer.
pub fn status_code(code: u16) -> Markup {
    html! { span.code.good[(200..300).contains(&code)] { @if code == 0 { "No response" } @else { (code) } } }
}

pub fn notice(tone: Tone, text: impl Render) -> Markup {
    html! { div class={ "notice " (tone.class()) } { (tone.icon()) div { (text) } } }
}

/// Says what a form has done.
pub fn success(text: impl Render) -> Markup {
    html! { div role="status" { (notice(Tone::Good, text)) } }
}

pub fn error(problem: &Problem) -> Markup {
    html! { div role="alert" { (notice(Tone::Bad, sentence(&problem.detail))) } }
}

/// A page that says only why a request failed.
pub fn error_page(problem: &Problem, home: &str, name: &str) -> Markup {
    html! {
        h1 { (problem.status.canonical_reason().unwrap_or("Error")) }
        (error(problem))
        a.button href=(home) { (name) }
    }
}

/// Stands instead of a list that has no rows.
pub fn empty(icon: Icon, title: &str, hint: impl Render) -> Markup {
    html! { div.empty { (icon) strong { (title) } p { (hint) } } }
}

/// One figure, for a `div.stats`.
pub fn stat(name: &str, value: impl Render, note: impl Render) -> Markup {
    html! { div.stat { span { (name) } " " strong { (value) } " " small { (note) } } }
}

/// A field with its label and its hint.
pub fn field(name: &str, label: &str, value: &str, hint: &str) -> Markup {
    let hint_id = format!("{name}-hint");
    html! {
        div.field {
            label for=(name) { (label) }
            input id=(name) name=(name) value=(value) aria-describedby=(hint_id) spellcheck="false" autocomplete="off";
            p.hint id=(hint_id) { (hint) }
        }
    }
}

/// A form with one field, which asks for a page again. `more` has its hidden fields.
pub fn search(action: &str, name: &str, label: &str, value: &str, more: impl Render) -> Markup {
    html! {
        form.search method="get" action=(action) role="search" aria-label=(label) {
            (icon::SEARCH)
            input name=(name) type="search" value=(value) placeholder=(label) aria-label=(label) spellcheck="false";
            (more)
            button { "Search" }
        }
    }
}

pub fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Works like [`hidden`] for a POST. Browsers change line ends and NUL in fields, so a value with control characters is
/// encoded.
pub fn hidden_exactly(name: &str, value: &str) -> Markup {
    match value.contains(char::is_control) {
        true => hidden(ENCODED, &query(&[(name, value)])),
        false => hidden(name, value),
    }
}

/// The hidden field for [`Form::original`].
pub fn original(form: &Form) -> Markup {
    hidden(ORIGINAL, &serde_json::json!(form.0).to_string())
}

/// A button that opens a form above the page. It is a popover, which needs no script.
pub struct Dialog<'d> {
    /// It is unique on its page.
    pub id: &'d str,
    pub opener: &'d str,
    pub title: &'d str,
    /// Where the form is sent.
    pub action: &'d str,
    pub confirm: &'d str,
    pub is_destructive: bool,
}

impl Dialog<'_> {
    pub fn around(&self, body: Markup) -> Markup {
        let title_id = format!("{}-title", self.id);
        html! {
            button type="button" popovertarget=(self.id) { (self.opener) }
            div.dialog id=(self.id) popover role="dialog" aria-labelledby=(title_id) {
                h2 id=(title_id) { (self.title) }
                form method="post" action=(self.action) {
                    (body)
                    div.buttons {
                        button type="button" popovertarget=(self.id) popovertargetaction="hide" { "Cancel" }
                        button.primary.danger[self.is_destructive] { (self.confirm) }
                    }
                }
            }
        }
    }
}

/// A bar whose parts have widths in proportion to `whole`. It is an SVG, because the pages may have no inline styles.
pub fn bar(parts: &[(&str, u64)], whole: u64) -> Markup {
    let share = |value: u64| (value as f64 * 100.0 / whole.max(1) as f64).min(100.0);
    let mut before = 0_u64;
    let placed = parts.iter().map(|&(class, value)| {
        let start = share(before);
        before = before.saturating_add(value);
        (class, start, share(before) - start)
    });
    let placed: Vec<_> = placed.collect();
    html! {
        svg.bar aria-hidden="true" {
            @for (class, start, width) in placed {
                rect class=(class) x=(format!("{start:.2}%")) width=(format!("{width:.2}%")) height="100%" {}
            }
        }
    }
}

/// One entry of a `ul.legend`. The class gives it its colour.
pub fn legend(class: &str, name: &str, value: &str) -> Markup {
    html! { li { i class=(class) {} (name) " " strong { (value) } } }
}
