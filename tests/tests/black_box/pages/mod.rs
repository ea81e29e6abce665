//! Tests that the console and the portal say only what is so.

mod audit;
mod bans;
mod browser;
mod deliveries;
mod endpoints;
mod figures;
mod links;
mod policies;
mod summaries;

use onceward_tests::client::ApiClient;

/// Submits a form of the console, and returns the page that follows.
async fn post_form(api: &ApiClient, path: &str, form: &str) -> String {
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    api.send("POST", &format!("/console/{path}"), &headers, form.into()).await.unwrap().body
}
