//! The *Applications* page, which lists the customers that receive webhooks by name.

use maud::{Markup, html};

use super::{APPLICATIONS, customer_path, open_portal};
use crate::{
    console::{ConsoleQuery, applications::ApplicationListPage},
    page::{
        icon, query,
        text::{number, time},
        ui,
    },
};

pub fn content(
    ApplicationListPage { items, first, found, older }: &ApplicationListPage,
    ConsoleQuery { q, before, .. }: &ConsoleQuery,
) -> Markup {
    let end = first + items.len();
    let path = |before: &str, after: &str| format!("?{}", query(&[("q", q), ("before", before), ("after", after)]));
    let search = ui::search(APPLICATIONS.address, "q", "Name, UID or ID", q, "");
    html! {
        (ui::heading("Applications", "Each customer who gets webhooks has one application.", search))
        div.card {
            @if !items.is_empty() {
                table {
                    thead { tr { th { "Name" } th { "UID or ID" } th { "Created" } td {} } }
                    tbody {
                        @for app in items {
                            @let account = app.account();
                            @let name = if app.spec.name.trim().is_empty() { &account } else { &app.spec.name };
                            tr {
                                td.name { a href=(customer_path(&account)) { (name) } }
                                td data-label="UID or ID" { span.mono { (account) } }
                                td.quiet data-label="Created" { (time(app.created_wall_ms)) }
                                td.end { (open_portal(app.id.to_string(), app.id.to_string(), name)) }
                            }
                        }
                    }
                }
            } @else if q.is_empty() {
                (ui::empty(icon::GRID, "No applications yet", html! { "Create one with " code { "POST /api/v1/app" } "." }))
            } @else {
                (ui::empty(icon::SEARCH, "No applications found", "Try a part of the name, or the whole UID."))
            }
            div.pager {
                @if !items.is_empty() { span { (number(*first as u64 + 1)) " to " (number(end as u64)) " of " (number(*found as u64)) } }
                @if end < *found { a.button href=(path(before, &end.to_string())) { "Next" } }
                @if let Some(older) = older {
                    span { "Older applications are listed separately." }
                    a.button href=(path(&older.to_string(), "")) { "Older applications" }
                }
            }
        }
    }
}
