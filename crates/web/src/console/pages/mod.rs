//! The console's HTML templates, with a file for each page. Nothing here reads or changes the cluster's state.

pub mod applications;
pub mod audit;
mod audit_actions;
pub mod bans;
mod chart;
pub mod cluster;
pub mod customer;
pub mod customers;
pub mod endpoint;
pub mod gates;
pub mod inbox;
pub mod key;
pub mod key_actions;
pub mod keys;
pub mod limits;
pub mod overview;
pub mod policies;
pub mod policy;
pub mod policy_form;
pub mod refusals;
pub mod webhooks;

use axum::response::{IntoResponse, Response};
use maud::{Markup, Render, html};
use onceward_http::problem::Problem;
use onceward_settings::Permission;

use crate::page::{
    self, NavLink, PageLayout,
    icon::{self, Icon},
    live::auto_refreshing,
    ui::{self, Tone},
};

const fn nav_link(group: &'static str, name: &'static str, address: &'static str, icon: Icon) -> NavLink {
    NavLink { group, address, name, icon }
}

pub const OVERVIEW: NavLink = nav_link("", "Overview", "/console", icon::HOME);
pub const TRAFFIC: NavLink = nav_link("Limits", "Traffic", "/console/limits", icon::PULSE);
pub const POLICIES: NavLink = nav_link("Limits", "Policies", "/console/policies", icon::SLIDERS);
pub const CUSTOMERS: NavLink = nav_link("Limits", "Customers", "/console/customers", icon::PERSON);
pub const REFUSALS: NavLink = nav_link("Limits", "Refusals", "/console/refusals", icon::ALERT);
pub const BANS: NavLink = nav_link("Limits", "Bans", "/console/bans", icon::BAN);
pub const GATES: NavLink = nav_link("Requests", "Gates", "/console/gates", icon::GATE);
pub const KEYS: NavLink = nav_link("Requests", "Idempotency keys", "/console/keys", icon::KEY);
pub const APPLICATIONS: NavLink = nav_link("Webhooks", "Applications", "/console/applications", icon::GRID);
pub const DELIVERIES: NavLink = nav_link("Webhooks", "Deliveries", "/console/webhooks", icon::SEND);
pub const CLUSTER: NavLink = nav_link("Operations", "Cluster", "/console/cluster", icon::NODES);
pub const AUDIT: NavLink = nav_link("Operations", "Audit log", "/console/audit", icon::LIST);
pub const REFERENCE: NavLink = nav_link("Operations", "API reference", "/docs", icon::CODE);

/// The navigation links. A session needs one of the listed permissions to see a link.
pub const LINKS: [(NavLink, &[Permission]); 12] = [
    (OVERVIEW, &[Permission::Cluster]),
    (TRAFFIC, &[Permission::Limits]),
    (POLICIES, &[Permission::Limits]),
    (CUSTOMERS, &[Permission::Limits, Permission::Support]),
    (REFUSALS, &[Permission::Support]),
    (BANS, &[Permission::Policies, Permission::Support]),
    (GATES, &[Permission::Gates]),
    (KEYS, &[Permission::Keys, Permission::Support]),
    (APPLICATIONS, &[Permission::Webhooks]),
    (DELIVERIES, &[Permission::Webhooks]),
    (CLUSTER, &[Permission::Cluster]),
    (AUDIT, &[Permission::Cluster]),
];

/// An error that is rendered as an HTML page.
pub struct ErrorPage(Problem);

impl From<Problem> for ErrorPage {
    fn from(problem: Problem) -> ErrorPage {
        ErrorPage(problem)
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let content = ui::error_page(&self.0, "/console", "Back to the console");
        (self.0.status, base_layout("Error").render_with_content(&content)).into_response()
    }
}

/// Returns the layout of a console page, without the navigation.
pub fn base_layout(title: &str) -> PageLayout<'_> {
    PageLayout {
        root: "/console",
        name: "Onceward",
        logo: icon::LOGO.render(),
        aside: html! {},
        head: html! {},
        title,
        links: &[],
        current: "",
        sign_out: None,
        exit: None,
        styles: &[page::PLOT_STYLE],
        scripts: &[page::PLOT, page::CONSOLE],
    }
}

pub fn render_sign_in_page(why: Option<&Problem>, next: &str) -> Markup {
    html! {
        h1 { "Sign in" }
        @if let Some(problem) = why { (ui::error_notice(problem)) }
        p.quiet { "Enter a token of this cluster with the permission " code { "cluster" } " or " code { "support" } ". It stays in this browser until you sign out." }
        form method="post" action="/console/session" {
            (ui::hidden_field("next", next))
            div.field {
                label for="token" { "Token" }
                input #token name="token" type="password" required autocomplete="current-password" spellcheck="false";
            }
            button.primary { "Sign in" }
        }
    }
}

pub fn policy_path(policy: &str, parameters: &[(&str, &str)]) -> String {
    let query = page::query_string(parameters);
    format!("/console/policy/{policy}{}{query}", if query.is_empty() { "" } else { "?" })
}

pub fn customer_path(key: &str) -> String {
    format!("/console/customer?{}", page::query_string(&[("key", key)]))
}

/// Renders a link, or only its text if the session may not open the page.
fn link_if(may_open: bool, address: &str, text: impl Render) -> Markup {
    html! { @if may_open { a href=(address) { (text) } } @else { (text) } }
}

fn warning(text: &str) -> Markup {
    ui::notice(Tone::Warning, html! { strong { "Warning:" } " " (text) })
}

/// Renders the confirmation for the action that redirected to this page.
fn render_action_confirmation(what: &str) -> Markup {
    if what == "banned-unused" {
        return warning(
            "The key is banned, but this limit had no request for it in the last hour. Requests may have another key: middleware can add \
             a prefix, and a gate can hash it. Refusals shows keys as they are counted.",
        );
    }
    ui::success_notice(match what {
        "filled" => "The usage is reset.",
        "lifted" => "The ban is lifted, and the usage is reset.",
        "not-banned" => "The key isn't banned now.",
        "banned" => "The key is banned.",
        "assigned" => "The assignment is saved.",
        "settled" => "The key is completed. Its retries get the response that you entered.",
        "freed" => "The key is released. The next request with it runs again.",
        _ => return html! {},
    })
}

/// Renders the button that pauses the updates of a [`auto_refreshing`] fragment.
fn pause_button() -> Markup {
    html! { button.live type="button" data-pause { "Pause updates" } }
}

/// Renders the button that opens an application's portal. `id` keeps the focus on it when its list is reloaded.
fn open_portal_button(id: impl Render, app: impl Render, name: &str) -> Markup {
    html! {
        form method="post" action="/console/webhooks/open" {
            input type="hidden" name="app" value=(app);
            button.small id=(id) aria-label=(format!("Open portal of {name}")) { "Open portal" }
        }
    }
}
