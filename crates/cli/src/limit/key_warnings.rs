//! Prints a node's warnings that a rate-limit key is probably not the one that real requests use. They go to standard
//! error.

use std::net::Ipv6Addr;

use serde::Deserialize;

use super::policy_path_segment;
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    output::{format_warnings, print_notice},
};

#[derive(Default, Deserialize)]
struct WarningsBody {
    #[serde(default)]
    warnings: Vec<String>,
}

/// Returns the warnings in a response.
pub fn from_response(response: &ApiResponse) -> Vec<String> {
    response.parse::<WarningsBody>().unwrap_or_default().warnings
}

pub fn show(found: &[String]) {
    if !found.is_empty() {
        print_notice(format_warnings(found).trim_end());
    }
}

/// Fetches and prints the warnings from the key's usage, for a call whose own response has none. Errors are ignored,
/// because the API token may lack the permission.
pub async fn fetch_and_show(client: &Client, policy: &str, key: &str) {
    if let Ok(response) = client.send(&ApiRequest::get(&["v1", "limits", &policy_path_segment(policy), key])).await {
        show(&from_response(&response));
    }
}

/// Like [`fetch_and_show`], but only for a key that may contain an IPv6 address. Any other key needs no warning,
/// because checking it makes it a key in use.
pub async fn show_if_ipv6_key(client: &Client, policy: &str, key: &str) {
    if key.contains("::") || key.parse::<Ipv6Addr>().is_ok() {
        fetch_and_show(client, policy, key).await;
    }
}
