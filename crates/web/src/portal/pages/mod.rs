//! What the portal looks like. Nothing here asks or changes anything.

use axum::response::{IntoResponse, Response};
use maud::{Markup, html};
use onceward_api::webhooks::endpoint_message;
use onceward_core::webhooks::{
    AttemptStatus, AttemptView, DeliveryStatus, EndpointId, EndpointView, EventTypeView, JobState, JobView,
    MessageView, Ordering, Page, ReceiverAnswer,
};
use onceward_http::problem::Problem;

use super::{deliveries::Delivery, session::Session};
use crate::{
    page,
    page::{Form, Frame, json, sentence, time},
};

const PAGES: &[(&str, &str)] = &[("/portal", "Endpoints"), ("/portal/event-types", "Event types")];

/// An error, as a page.
pub struct Trouble(pub Problem);

impl From<Problem> for Trouble {
    fn from(problem: Problem) -> Trouble {
        Trouble(problem)
    }
}

impl IntoResponse for Trouble {
    fn into_response(self) -> Response {
        let Problem { status, detail, .. } = &self.0;
        let content = html! {
            h1 { "That did not work" }
            p { (sentence(detail)) }
            p { a href="/portal" { "Back to the endpoints" } }
        };
        (*status, page(None, "Webhooks", content)).into_response()
    }
}

pub fn endpoint_path(endpoint: EndpointId, query: &str) -> String {
    format!("/portal/endpoint/{endpoint}{query}")
}

pub fn page(session: Option<&Session>, title: &str, content: Markup) -> Markup {
    let name = session.map_or("", |session| session.app.spec.name.as_str());
    let name = if name.is_empty() { "Webhooks".to_owned() } else { format!("Webhooks of {name}") };
    let pages = if session.is_some() { PAGES } else { &[] };
    Frame {
        root: "/portal",
        name: &name,
        title,
        pages,
        signs_out: session.is_some(),
        styles: &[],
        scripts: &[page::PORTAL],
    }
    .around(&content)
}

pub fn sign_in(why: Option<&str>) -> Markup {
    html! {
        h1 { "Webhooks" }
        @if let Some(why) = why { p.notice.bad role="alert" { (why) } }
        p { "This page opens by a link from the service whose webhooks you get. If you have a code instead, enter it here." }
        form method="post" action="/portal/session" {
            label for="token" { "Code" }
            input #token name="token" required autocomplete="off" spellcheck="false";
            button { "Open" }
        }
    }
}

fn notice(done: &str) -> Markup {
    let text = match done {
        "created" => "The endpoint is ready. Send an example to try it.",
        "changed" => "The changes are saved.",
        "enabled" => "The endpoint is enabled. What came meanwhile can be sent below.",
        "disabled" => "The endpoint is disabled. Messages wait until you send them.",
        "rotated" => "There is a new secret. For a day, messages are signed with the old one, too.",
        "example" => "The example is on its way. It appears below.",
        "skipped" => "The message is not sent any more.",
        "resent" => "The message is on its way again.",
        _ => return html! {},
    };
    html! { p.notice role="status" { (text) } }
}

/// `failures`: for each endpoint, its last attempt if that failed.
pub fn endpoints(found: &Page<EndpointView>, failures: &[Option<AttemptView>]) -> Markup {
    html! {
        h1 { "Endpoints" }
        p { "An endpoint is an address of yours to which messages are sent when something happens." }
        @if found.items.is_empty() {
            p.empty { "There is none yet." }
        } @else {
            ul.cards {
                @for (endpoint, failure) in found.items.iter().zip(failures) {
                    li {
                        a href=(endpoint_path(endpoint.id, "")) { (address(endpoint)) }
                        (pill(endpoint, failure.is_some()))
                        @if let Some(attempt) = failure { p.bad { (last_attempt(&attempt.answer)) } }
                        @if !endpoint.spec.description.is_empty() { p { (endpoint.spec.description) } }
                        p.quiet { (wants(endpoint)) }
                    }
                }
            }
        }
        @if let Some(last) = found.cursor.filter(|_| !found.done) {
            p { a href=(format!("/portal?before={}", EndpointId(last))) { "Older endpoints" } }
        }
        p { a.button href="/portal/new" { "Add an endpoint" } }
    }
}

fn address(endpoint: &EndpointView) -> &str {
    if endpoint.spec.polled { "Read by polling" } else { &endpoint.spec.url }
}

fn pill(endpoint: &EndpointView, is_failing: bool) -> Markup {
    match (endpoint.spec.disabled, is_failing) {
        (true, _) => html! { span.pill.bad { "Disabled" } },
        (false, true) => html! { span.pill.bad { "Failing" } },
        (false, false) => html! { span.pill.good { "Enabled" } },
    }
}

/// How an endpoint is doing. `failure`: its last attempt, if that failed.
pub fn state(endpoint: &EndpointView, failure: Option<&AttemptView>) -> Markup {
    html! {
        p { (pill(endpoint, failure.is_some())) " " (endpoint.spec.description) }
        @if let Some(attempt) = failure {
            p.notice.bad {
                (last_attempt(&attempt.answer)) " "
                a href=(endpoint_path(endpoint.id, &format!("/message/{}", attempt.message))) { "See the message" }
            }
        }
    }
}

fn last_attempt(answer: &ReceiverAnswer) -> Markup {
    html! {
        "The last attempt, at " (time(answer.started_wall_ms)) ", got " (answer_text(answer))
        // Without an answer, the body says what went wrong.
        @if answer.status_code == 0 { ": " span.url { (answer.body) } }
        "."
    }
}

fn answer_text(answer: &ReceiverAnswer) -> String {
    if answer.status_code == 0 { "no answer".to_owned() } else { format!("answer {}", answer.status_code) }
}

fn wants(endpoint: &EndpointView) -> String {
    match &endpoint.spec.event_types {
        None => "Gets all event types".to_owned(),
        Some(types) => {
            let names: Vec<&str> = types.iter().map(|name| name.as_str()).collect();
            format!("Gets {}", names.join(", "))
        }
    }
}

/// The form for a new endpoint, or for changes. `problem`: why it was not accepted.
pub fn endpoint_form(form: &Form, types: &[EventTypeView], problem: Option<&Problem>) -> Markup {
    let wrong = |field: &str| {
        let errors = problem.into_iter().flat_map(|problem| &problem.errors);
        let of_field: Vec<&str> =
            errors.filter(|error| error.field.starts_with(field)).map(|error| error.message.as_str()).collect();
        Some(of_field.join("; ")).filter(|text| !text.is_empty())
    };
    let in_fields = ["url", "description", "eventTypes"].iter().any(|field| wrong(field).is_some());
    html! {
        h1 { @if form.one("url").is_empty() || problem.is_some() { "Your endpoint" } @else { "Change the endpoint" } }
        @if let Some(problem) = problem.filter(|_| !in_fields) {
            p.notice.bad role="alert" { (sentence(&problem.detail)) }
        }
        form method="post" {
            @if form.polls() {
                input type="hidden" name="polling" value="true";
            } @else {
                (field("url", "Address", "For example https://shop.example/webhooks. It gets POST requests.", form.one("url"), wrong("url")))
            }
            (field("description", "Description", "Only you see it. You can leave it empty.", form.one("description"), wrong("description")))
            fieldset {
                legend { "Event types" }
                p.quiet #types-hint { "Choose none to get all, also new ones." }
                @if let Some(wrong) = wrong("eventTypes") { p.wrong { "It " (wrong) } }
                @for event_type in types {
                    label.choice {
                        input type="checkbox" name="eventTypes" value=(event_type.name.as_str())
                            checked[form.has_type(&event_type.name)] aria-describedby="types-hint";
                        span { (event_type.name.as_str()) " " span.quiet { (event_type.spec.description) } }
                    }
                }
            }
            @if !form.polls() {
                label for="ordering" { "Order" }
                select #ordering name="ordering" aria-describedby="ordering-hint" {
                    @for (name, label) in ORDERINGS {
                        option value=(name) selected[form.one("ordering") == name] { (label) }
                    }
                }
                p.quiet #ordering-hint { "With an order, a message that fails holds up those behind it, until you skip it." }
            }
            button { "Save" }
            " " a href="/portal" { "Cancel" }
        }
    }
}

/// The orders of an endpoint, and what they are called here.
const ORDERINGS: [(&str, &str); 3] = [
    ("best_effort", "Each message as soon as possible"),
    ("fifo", "One after the other"),
    ("fifo_by_key", "One after the other, if they are about the same thing"),
];

fn field(name: &str, label: &str, hint: &str, value: &str, wrong: Option<String>) -> Markup {
    let hint_id = format!("{name}-hint");
    html! {
        label for=(name) { (label) }
        input id=(name) name=(name) value=(value) aria-describedby=(hint_id) aria-invalid=(wrong.is_some())
            required[name == "url"] spellcheck="false";
        p id=(hint_id) {
            @match wrong {
                Some(wrong) => span.wrong { "It " (wrong) ". " },
                None => {},
            }
            span.quiet { (hint) }
        }
    }
}

/// The page of an endpoint. `list`: its messages, which are read again with `query`.
pub fn endpoint(
    endpoint: &EndpointView,
    state: &Markup,
    key: &str,
    examples: &[&str],
    done: &str,
    query: &str,
    list: &Markup,
) -> Markup {
    let path = |action: &str| endpoint_path(endpoint.id, action);
    let (toggle, label) = if endpoint.spec.disabled { ("/enable", "Enable") } else { ("/disable", "Disable") };
    html! {
        p { a href="/portal" { "All endpoints" } }
        h1.url { (address(endpoint)) }
        (notice(done))
        div hx-get=(path("/state")) hx-trigger="every 2s" { (state) }
        p.quiet { (wants(endpoint)) }
        div.actions {
            a.button href=(path("/edit")) { "Change" }
            form method="post" action=(path(toggle)) { button.plain { (label) } }
            details {
                summary { "Delete" }
                form method="post" action=(path("/delete")) {
                    p { "What waits for this endpoint is never sent." }
                    button.bad { "Delete this endpoint" }
                }
            }
        }
        section {
            h2 { "Try it" }
            form.row method="post" action=(path("/example")) {
                label for="example" { "Event type" }
                select #example name="eventType" {
                    option value=(endpoint_message::PING) { "Test message" }
                    @for name in examples { option { (name) } }
                }
                button { "Send an example" }
            }
        }
        section {
            h2 { "Signing secret" }
            p { "Every message is signed. Check the signature with this secret and a library for Standard Webhooks, so that nobody else can send you messages." }
            details {
                summary { "Show the secret" }
                label for="secret" { "Secret" }
                div.row {
                    input #secret readonly value=(key);
                    button.plain data-copy="secret" { "Copy" }
                }
            }
            form method="post" action=(path("/rotate")) { button.plain { "Make a new secret" } }
        }
        section {
            h2 { "Messages" }
            div #messages hx-get=(format!("{}?{query}", path("/messages"))) hx-trigger="every 2s" { (list) }
            details {
                summary { "Send messages again" }
                form.row method="post" action=(path("/recover")) {
                    label for="which" { "Which" }
                    select #which name="which" {
                        option value="failed" { "Failed, or came while it was disabled" }
                        option value="missing" { "Never sent to this endpoint" }
                    }
                    label for="hours" { "From the last" }
                    select #hours name="hours" {
                        option value="1" { "hour" }
                        option value="24" selected { "day" }
                        option value="168" { "week" }
                        option value="336" { "two weeks" }
                    }
                    button { "Send" }
                }
                p.quiet { "Messages that will be retried keep their schedule. To send one now, open it." }
            }
        }
    }
}

fn outcome(Delivery { message, retrying_after }: &Delivery) -> Markup {
    if let Some(answer) = retrying_after {
        return html! {
            span.pill.bad { "Failed, will be retried" }
            div.quiet {
                (answer_text(answer)) ", next attempt "
                @match message.next_attempt_wall_ms {
                    Some(next) => (time(next)),
                    None => "when the endpoint is enabled",
                }
            }
        };
    }
    match message.status {
        DeliveryStatus::Failed if message.blocks => html! { span.pill.bad { "Failed, others wait for it" } },
        DeliveryStatus::Succeeded => html! { span.pill.good { "Delivered" } },
        DeliveryStatus::Failed => html! { span.pill.bad { "Failed" } },
        DeliveryStatus::Withheld => html! { span.pill { "Came while disabled" } },
        DeliveryStatus::Pending => match message.next_attempt_wall_ms {
            None => html! { span.pill { "Waiting" } },
            Some(next) => html! { span.pill { "Sending" } " " span.quiet { "next attempt " (time(next)) } },
        },
        DeliveryStatus::Offered => html! { span.pill { "Waiting" } },
    }
}

/// The messages of an endpoint, newest first, and what a job has done.
pub fn messages(endpoint: EndpointId, found: &Page<Delivery>, only_failed: bool, job: Option<&JobView>) -> Markup {
    let path = |query: &str| endpoint_path(endpoint, query);
    let status = if only_failed { "&status=failed" } else { "" };
    html! {
        @if let Some(job) = job {
            p.notice role="status" {
                (job.sent) @if job.sent == 1 { " message is" } @else { " messages are" } " on the way again"
                @match job.state {
                    JobState::Running => ", and more will follow.",
                    JobState::Finished => ". That is all.",
                    JobState::Cancelled | JobState::Failed => ". The rest was cancelled.",
                }
            }
        }
        p.tabs {
            a href=(path("")) aria-current=[(!only_failed).then_some("true")] { "All" }
            a href=(path("?status=failed")) aria-current=[only_failed.then_some("true")] { "Failed" }
        }
        @if found.items.is_empty() {
            p.empty { @if found.done { "There is none." } @else { "There is none on this page." } }
        } @else {
            table {
                thead { tr { th { "Event type" } th { "Published" } th { "Outcome" } } }
                tbody {
                    @for delivery in &found.items {
                        @let message = &delivery.message.message;
                        @let id = message.id.to_string();
                        tr {
                            td { a id=(id) href=(path(&format!("/message/{id}"))) { (message.event_type.as_str()) } }
                            td { (time(message.created_wall_ms)) }
                            td { (outcome(delivery)) }
                        }
                    }
                }
            }
        }
        @if let Some(last) = found.cursor.filter(|_| !found.done) {
            p { a href=(path(&format!("?before={}{status}", onceward_core::webhooks::MessageId(last)))) { "Older messages" } }
        }
    }
}

pub fn message(endpoint: &EndpointView, message: &MessageView, attempts: &[AttemptView], done: &str) -> Markup {
    let path = |action: &str| endpoint_path(endpoint.id, &format!("/message/{}/{action}", message.id));
    html! {
        p { a href=(endpoint_path(endpoint.id, "")) { "Back to the endpoint" } }
        h1 { (message.event_type.as_str()) }
        (notice(done))
        p.quiet { (time(message.created_wall_ms)) ", " code { (message.id) } }
        h2 { "Content" }
        @match &message.payload {
            Some(payload) => (json(payload)),
            None => p { "The content is no longer kept." },
        }
        h2 { "Attempts to deliver it to " span.url { (address(endpoint)) } }
        @if attempts.is_empty() { p.empty { "There is none yet." } }
        @for attempt in attempts {
            details {
                summary {
                    @match attempt.status {
                        AttemptStatus::Succeeded => span.pill.good { "Delivered" },
                        _ => span.pill.bad { "Failed" },
                    }
                    " " (time(attempt.answer.started_wall_ms)) ": " (answer_text(&attempt.answer))
                    " after " (attempt.answer.duration_ms) " ms"
                }
                pre tabindex="0" { (attempt.answer.body) }
            }
        }
        div.actions {
            form method="post" action=(path("resend")) { button { "Send it again" } }
            @if endpoint.spec.ordering != Ordering::BestEffort {
                form method="post" action=(path("skip")) { button.plain { "Skip it" } }
            }
        }
    }
}

pub fn event_types(all: &[EventTypeView]) -> Markup {
    html! {
        h1 { "Event types" }
        p { "What can happen, and what a message about it looks like." }
        @if all.is_empty() { p.empty { "There is none yet." } }
        @for event_type in all {
            section {
                h2 id=(event_type.name.as_str()) { (event_type.name.as_str()) }
                p { (event_type.spec.description) @if event_type.spec.deprecated { " It will go away." } }
                @if let Ok(example) = endpoint_message::example(event_type.clone()) {
                    details { summary { "Example" } (json(&example)) }
                }
                @if let Some(schemas) = &event_type.spec.schemas {
                    details { summary { "Schema" } (json(schemas.as_bytes())) }
                }
            }
        }
    }
}
