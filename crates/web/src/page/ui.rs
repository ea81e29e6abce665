//! The UI components that the pages are made of. `style.css` has a section for each.

use maud::{Markup, Render, html};
use onceward_http::problem::{Code, Problem};

use super::{
    form::{ENCODED_FIELD, Form, ORIGINAL_FIELD, query_string},
    icon::{self, Icon},
    text::to_sentence,
};

/// The severity of a badge or notice, which determines its colour.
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

/// Renders the title of a page, with a description below it and its buttons next to it.
pub fn heading(title: &str, about: impl Render, actions: impl Render) -> Markup {
    html! { div.heading { div { h1 { (title) } div.about { (about) } } div.actions { (actions) } } }
}

/// Renders the link from a page back to the list that it belongs to.
pub fn back_link(address: &str, name: &str) -> Markup {
    html! { a.back href=(address) { (icon::BACK) (name) } }
}

/// Renders a card with a title. `aside` is shown next to the title.
pub fn card(title: &str, aside: impl Render, body: Markup) -> Markup {
    html! { section.card { div.title { h2 { (title) } div.aside { (aside) } } (body) } }
}

pub fn badge(tone: Tone, text: impl Render) -> Markup {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

/// Renders the status code of a response. 0 means that there was no response.
pub fn status_code_badge(code: u16) -> Markup {
    html! { span.code.good[(200..300).contains(&code)] { @if code == 0 { "No response" } @else { (code) } } }
}

pub fn notice(tone: Tone, text: impl Render) -> Markup {
    html! { div class={ "notice " (tone.class()) } { (tone.icon()) div { (text) } } }
}

/// Renders the confirmation of a successful action.
pub fn success_notice(text: impl Render) -> Markup {
    html! { div role="status" { (notice(Tone::Good, text)) } }
}

pub fn error_notice(problem: &Problem) -> Markup {
    // The API's texts for an outage speak of shards and of request ids.
    let text = match problem.code {
        Code::Unavailable if problem.detail.starts_with("not applied") => {
            "the service can't do this right now, and nothing was changed. Try again in a moment"
        }
        Code::OutcomeUnknown => "there was no answer in time, so this may or may not be done",
        _ => &problem.detail,
    };
    html! { div role="alert" { (notice(Tone::Bad, to_sentence(text))) } }
}

/// Renders the content of an error page, with a link to `home`.
pub fn error_page(problem: &Problem, home: &str, name: &str) -> Markup {
    html! {
        h1 { (problem.status.canonical_reason().unwrap_or("Error")) }
        (error_notice(problem))
        a.button href=(home) { (name) }
    }
}

/// Renders the placeholder for a list without rows.
pub fn empty_state(icon: Icon, title: &str, hint: impl Render) -> Markup {
    html! { div.empty { (icon) strong { (title) } p { (hint) } } }
}

/// Renders one statistic, for use in a `div.stats`.
pub fn stat(name: &str, value: impl Render, note: impl Render) -> Markup {
    html! { div.stat { span { (name) } " " strong { (value) } " " small { (note) } } }
}

/// Renders a text field with its label and its hint.
pub fn text_field(name: &str, label: &str, value: &str, hint: &str) -> Markup {
    let hint_id = format!("{name}-hint");
    html! {
        div.field {
            label for=(name) { (label) }
            input id=(name) name=(name) value=(value) aria-describedby=(hint_id) spellcheck="false" autocomplete="off";
            p.hint id=(hint_id) { (hint) }
        }
    }
}

/// Renders a search form with one field, which is submitted with GET. `more` has its additional fields.
pub fn search_form(action: &str, name: &str, label: &str, value: &str, more: impl Render) -> Markup {
    html! {
        form.search method="get" action=(action) role="search" aria-label=(label) {
            (icon::SEARCH)
            input name=(name) type="search" value=(value) placeholder=(label) aria-label=(label) spellcheck="false";
            (more)
            button { "Search" }
        }
    }
}

pub fn hidden_field(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Like [`hidden_field`], but keeps the exact value in a POST. Browsers alter line endings and NUL in fields, so a value with
/// control characters is encoded.
pub fn lossless_hidden_field(name: &str, value: &str) -> Markup {
    match value.contains(char::is_control) {
        true => hidden_field(ENCODED_FIELD, &query_string(&[(name, value)])),
        false => hidden_field(name, value),
    }
}

/// Renders the hidden field for [`Form::original_form_field`].
pub fn original_form_field(form: &Form) -> Markup {
    hidden_field(ORIGINAL_FIELD, &serde_json::json!(form.0).to_string())
}

/// A button that opens a form in a dialog. The dialog is a popover, which needs no JavaScript.
pub struct Dialog<'d> {
    /// The HTML id, which must be unique on the page.
    pub id: &'d str,
    pub opener: &'d str,
    pub title: &'d str,
    /// The URL that the form is posted to.
    pub action: &'d str,
    pub confirm: &'d str,
    pub is_destructive: bool,
}

impl Dialog<'_> {
    pub fn render_with_body(&self, body: Markup) -> Markup {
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

/// Renders a stacked bar, whose parts are sized as shares of `total`. It is an SVG, because the CSP forbids inline
/// styles.
pub fn stacked_bar(parts: &[(&str, u64)], total: u64) -> Markup {
    let share = |value: u64| (value as f64 * 100.0 / total.max(1) as f64).min(100.0);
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

/// Renders one entry of a `ul.legend`. The CSS class gives it its colour.
pub fn legend_entry(class: &str, name: &str, value: &str) -> Markup {
    html! { li { i class=(class) {} (name) " " strong { (value) } } }
}
