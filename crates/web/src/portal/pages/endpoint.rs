//! The page of an endpoint: its health, its messages, its secret and its headers.

use maud::{Markup, html};
use onceward_core::webhooks::{AppId, AttemptView, EndpointView, PING};
use onceward_services::webhooks::{endpoint::warnings, headers::HeadersOut};

use super::{
    endpoint_path,
    endpoints::{display_url, render_blocked_notice, render_event_types, render_status},
};
use crate::{
    page::{
        query_string,
        text::{NONE, format_number, format_percent, pluralize, relative_time, to_sentence},
        ui::{self, Dialog, Tone},
    },
    portal::{
        PortalQuery,
        deliveries::{EndpointHealth, EndpointStats, has_failed},
        form_key::{self, PageKey},
        notices::Pressed,
    },
    slowed_endpoints,
};

/// The words that mark a header's value as secret if its name contains one. The API hides only a few well-known
/// headers, but a page is seen by more people.
const SECRET_WORDS: [&str; 8] = ["auth", "credential", "key", "pass", "secret", "session", "signature", "token"];

pub struct EndpointPage<'p> {
    pub endpoint: &'p EndpointView,
    pub owner: AppId,
    pub state: Markup,
    pub stats: EndpointStats,
    pub secret: String,
    pub headers: HeadersOut,
    /// The event types that have an example.
    pub examples: Vec<&'p str>,
    pub shown: &'p PortalQuery,
    pub pressed: &'p Pressed,
    pub key: &'p PageKey,
    pub messages: Markup,
}

impl EndpointPage<'_> {
    fn path(&self, action: &str) -> String {
        endpoint_path(self.endpoint.id, action)
    }

    pub fn content(&self) -> Markup {
        let PortalQuery { status, before, q } = self.shown;
        let list =
            self.path(&format!("/messages?{}", query_string(&[("status", status), ("before", before), ("q", q)])));
        html! {
            (ui::back_link("/portal", "Endpoints"))
            (ui::heading(display_url(self.endpoint), &self.endpoint.spec.description, self.render_action_buttons()))
            @for text in self.warnings() { (ui::notice(Tone::Warning, to_sentence(&text))) }
            div hx-get={ (self.path("/state")) (self.pressed.query()) } hx-vals=(self.key.htmx_values()) hx-trigger="every 2s" { (self.state) }
            div hx-get=(self.path("/stats")) hx-trigger="every 10s" { (stats(&self.stats)) }
            div.columns.even { (self.secret()) @if !self.endpoint.spec.polled { (self.headers()) } }
            (ui::card("Messages", html! { (self.render_send_example_dialog()) (self.render_recover_dialog()) }, html! {
                div.toolbar #filter {
                    nav.tabs aria-label="Messages" {
                        @for (name, value) in [("All", ""), ("Failed", "failed")] {
                            @let is_current = self.shown.only_failed() != value.is_empty();
                            a href=(self.path(&format!("?{}#filter", query_string(&[("status", value), ("q", q)]))))
                                aria-current=[is_current.then_some("true")] { (name) }
                        }
                    }
                    (ui::search_form(&self.path("#filter"), "q", "Message ID, event type or status code", q, ui::hidden_field("status", status)))
                }
                div #messages hx-get=(list) hx-trigger="every 2s" { (self.messages) }
            }))
        }
    }

    /// Returns warnings about probable mistakes in the filter that was just saved. No other field of the form can have
    /// any.
    fn warnings(&self) -> Vec<String> {
        let is_saved = ["created", "changed"].contains(&self.pressed.done.as_str());
        let filter = self.endpoint.spec.options.filter.as_ref().filter(|_| is_saved);
        filter.map(|filter| warnings::filter_warnings(filter)).unwrap_or_default()
    }

    fn render_action_buttons(&self) -> Markup {
        let (toggle, label) = if self.endpoint.spec.disabled { ("/enable", "Enable") } else { ("/disable", "Disable") };
        let delete = Dialog {
            id: "delete",
            opener: "Delete",
            title: "Delete this endpoint?",
            action: &self.path("/delete"),
            confirm: "Delete endpoint",
            is_destructive: true,
        };
        html! {
            a.button href=(self.path("/edit")) { "Edit" }
            form method="post" action=(self.path(toggle)) { (form_key::new_field()) button { (label) } }
            (delete.render_with_body(html! {
                (ui::hidden_field("app", &self.owner.to_string()))
                p { "Messages that wait for it are never sent. This can't be undone." }
            }))
        }
    }

    fn render_send_example_dialog(&self) -> Markup {
        let dialog = Dialog {
            id: "send-example",
            opener: "Send example",
            title: "Send an example",
            action: &self.path("/example"),
            confirm: "Send",
            is_destructive: false,
        };
        dialog.render_with_body(html! {
            (form_key::new_field())
            div.field {
                label for="example" { "Event type" }
                select #example name="eventType" {
                    option value=(PING) { "Test message" }
                    @for name in &self.examples { option { (name) } }
                }
            }
        })
    }

    fn render_recover_dialog(&self) -> Markup {
        let dialog = Dialog {
            id: "recover",
            opener: "Recover",
            title: "Recover messages",
            action: &self.path("/recover"),
            confirm: "Resend messages",
            is_destructive: false,
        };
        dialog.render_with_body(html! {
            (form_key::new_field())
            div.field {
                label for="which" { "Messages" }
                select #which name="which" {
                    option value="failed" { "Failed, retrying, or missed while disabled" }
                    option value="missing" { "Never sent to this endpoint" }
                }
            }
            div.field {
                label for="hours" { "From" }
                select #hours name="hours" {
                    option value="" { "any time" }
                    option value="1" { "the last hour" }
                    option value="24" { "the last day" }
                    option value="168" { "the last week" }
                    option value="336" { "the last two weeks" }
                }
            }
            p.quiet { "Skipped messages are left out. To resend one, open it." }
        })
    }

    fn secret(&self) -> Markup {
        let rotate = Dialog {
            id: "rotate",
            opener: "Rotate",
            title: "Rotate the signing secret?",
            action: &self.path("/rotate"),
            confirm: "Rotate secret",
            is_destructive: true,
        };
        let warning = html! {
            (form_key::new_field())
            p { "The endpoint gets a new secret. The old one works for 24 more hours, so update your server within that time." }
        };
        let body = html! {
            p.quiet { "Verify each message with this secret and a library for Standard Webhooks." }
            @if self.secret.starts_with("whpk_") {
                p.quiet { "The library also needs the endpoint ID " code { (self.endpoint.id.to_string()) } "." }
            }
            details.secret {
                summary { "Reveal secret" }
                div.row {
                    input.mono #secret readonly value=(self.secret) aria-label="Secret";
                    button type="button" data-copy="secret" { "Copy" }
                }
            }
        };
        ui::card("Signing secret", rotate.render_with_body(warning), body)
    }

    fn headers(&self) -> Markup {
        let add = Dialog {
            id: "add-header",
            opener: "Add header",
            title: "Add a header",
            action: &self.path("/set-header"),
            confirm: "Save header",
            is_destructive: false,
        };
        let fields = html! {
            (form_key::new_field())
            (ui::text_field("name", "Name", "", "It replaces a header with the same name."))
            (ui::text_field("value", "Value", "", "The values of credentials are not shown again."))
        };
        let is_secret = |name: &str| SECRET_WORDS.iter().any(|word| name.to_ascii_lowercase().contains(word));
        let plain = self.headers.headers.iter().map(|(name, value)| (name, (!is_secret(name)).then_some(value)));
        let all: Vec<_> = self.headers.sensitive.iter().map(|name| (name, None)).chain(plain).collect();
        let body = html! {
            @if all.is_empty() { p.quiet { "Custom headers are sent with every message. This endpoint has none." } }
            ul.rows {
                @for (name, value) in all {
                    li {
                        div {
                            span.mono { (name) } " "
                            div.quiet { @if let Some(value) = value { span.mono { (value) } } @else { "Value hidden" } }
                        }
                        form method="post" action=(self.path("/remove-header")) {
                            (form_key::new_field()) (ui::hidden_field("name", name))
                            button.small aria-label=(format!("Remove {name}")) { "Remove" }
                        }
                    }
                }
            }
        };
        ui::card("Custom headers", add.render_with_body(fields), body)
    }
}

/// Renders an endpoint's status, with notices if it is blocked, throttled or failing. `notice` is about the last button.
pub fn render_status_line(endpoint: &EndpointView, health: &EndpointHealth, notice: Markup, key: &PageKey) -> Markup {
    let buttons = |message| {
        html! {
            @for (action, label) in [("resend", "Recover message"), ("skip", "Skip message")] {
                form method="post" action=(endpoint_path(endpoint.id, &format!("/message/{message}/{action}"))) {
                    (key.field()) (ui::hidden_field("back", "endpoint")) button.small id={ "unblock-" (action) } { (label) }
                }
            }
        }
    };
    html! {
        (notice)
        p.state { (render_status(endpoint, health)) span.quiet { "Subscribed to" } " " (render_event_types(endpoint, usize::MAX)) }
        (render_blocked_notice(health, buttons))
        @if let Some(slowed) = health.slowed.as_ref().filter(|_| !endpoint.spec.disabled) {
            (ui::notice(Tone::Warning, html! {
                "The receiver has answered 429 in the last minute. Between their scheduled retries, refused messages "
                "are sent again at up to " (slowed_endpoints::describe_pace(slowed)) ", and faster while it accepts them."
            }))
        }
        @if let Some(AttemptView { response: answer, message, .. }) = health.last_attempt.as_ref().filter(|attempt| has_failed(attempt)) {
            (ui::notice(Tone::Bad, html! {
                "The last attempt, " (relative_time(answer.started_wall_ms)) ", got "
                // If there was no response, the body holds the error message.
                @if answer.status_code == 0 { "no response: " (answer.body) } @else { "status " (answer.status_code) }
                ". "
                a href=(endpoint_path(endpoint.id, &format!("/message/{message}"))) { "View message" }
            }))
        }
    }
}

pub fn stats(EndpointStats { attempts, succeeded, median_ms, messages }: &EndpointStats) -> Markup {
    let basis =
        if *attempts == 0 { "No attempts yet".to_owned() } else { format!("Last {}", pluralize(*attempts, "attempt")) };
    let parts = [
        ("good", "Delivered", messages.succeeded),
        ("warning", "Pending", messages.pending),
        ("bad", "Failed or skipped", messages.failed),
        ("neutral", "Withheld", messages.withheld),
    ];
    let all: u64 = parts.iter().map(|(_, _, value)| value).sum();
    html! {
        div.stats {
            (ui::stat("Success rate", format_percent(*succeeded, *attempts), &basis))
            (ui::stat("Response time", median_ms.map_or(NONE.to_owned(), |ms| format!("{} ms", format_number(ms.into()))), "Median"))
            div.stat.wide {
                span { @if messages.next.is_some() { "The newest messages" } @else { "Messages of the last 24 hours" } }
                (ui::stacked_bar(&parts.map(|(class, _, value)| (class, value)), all))
                ul.legend { @for (class, name, value) in parts { (ui::legend_entry(class, name, &format_number(value))) } }
            }
        }
    }
}
