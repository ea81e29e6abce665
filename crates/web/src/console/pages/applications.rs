//! The *Applications* page, which lists the customers that receive webhooks by name.

use maud::{Markup, html};

use super::{APPLICATIONS, customer_path, open_portal_button};
use crate::{
    console::{ConsoleQuery, applications::ApplicationListPage},
    page::{
        icon, query_string,
        text::{format_number, relative_time},
        ui,
    },
};

pub fn content(
    ApplicationListPage { items, first, found, older }: &ApplicationListPage,
    ConsoleQuery { q, before, .. }: &ConsoleQuery,
) -> Markup {
    let end = first + items.len();
    let path =
        |before: &str, after: &str| format!("?{}", query_string(&[("q", q), ("before", before), ("after", after)]));
    let search = ui::search_form(APPLICATIONS.address, "q", "Name, UID or ID", q, "");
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
                                td.quiet data-label="Created" { (relative_time(app.created_wall_ms)) }
                                td.end { (open_portal_button(app.id.to_string(), app.id.to_string(), name)) }
                            }
                        }
                    }
                }
            } @else if older.is_some() || !before.is_empty() {
                (ui::empty_state(icon::SEARCH, "None on this page", "A page covers only a part of the applications."))
            } @else if q.is_empty() {
                (ui::empty_state(icon::GRID, "No applications yet", html! { "Create one with " code { "POST /api/v1/app" } "." }))
            } @else {
                (ui::empty_state(icon::SEARCH, "No applications found", "Try a part of the name, or the whole UID."))
            }
            div.pager {
                @if !items.is_empty() { span { (format_number(*first as u64 + 1)) " to " (format_number(end as u64)) " of " (format_number(*found as u64)) } }
                @if end < *found { a.button href=(path(before, &end.to_string())) { "Next" } }
                @if let Some(older) = older {
                    span { "Older applications are listed separately." }
                    a.button href=(path(&older.to_string(), "")) { "Older applications" }
                }
            }
        }
    }
}
