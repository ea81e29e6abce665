//! `onceward limit assignments`: lists all assignments of a policy, in the formats that `import` reads.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
};

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::spreadsheet;
use crate::{
    client::ApiRequest,
    error::CliError,
    escape,
    output::{print, print_unescaped},
    paging::ListPage,
    policy,
    target::ClusterOptions,
};

const PAGE_LENGTH: u32 = 1_000;

#[derive(Args)]
pub struct AssignmentsArgs {
    policy: String,
    /// Prints JSON lines instead of CSV.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

/// One key's assignment. Missing fields are omitted, because an import would take null to mean removing them from other
/// policies.
#[derive(Deserialize, Serialize)]
struct ListedAssignment {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    anchor: Option<String>,
}

pub async fn run(AssignmentsArgs { policy, json, target }: AssignmentsArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let first = || ApiRequest::get(&["v1", "policies", &policy, "assignments"]).query("limit", PAGE_LENGTH);
    let response = client.send(&first()).await?.error_for_status();
    let mut response =
        response.map_err(|failure| failure.with_advice_for_code("not_found", policy::not_found_advice(&policy)))?;
    if !json {
        print("key,plan,anchor")?;
    }
    let is_terminal = io::stdout().is_terminal();
    loop {
        let ListPage::<ListedAssignment> { data, iterator, done } = response.parse()?;
        let line = |listed: &ListedAssignment| {
            if json { escape::escape_json(&json!(listed).to_string()) } else { listed.to_csv_line(is_terminal) }
        };
        if !data.is_empty() {
            print_unescaped(&data.iter().map(line).collect::<Vec<_>>().join("\n"))?;
        }
        let Some(iterator) = iterator.filter(|_| !done) else { return Ok(ExitCode::SUCCESS) };
        let next = async { client.send_with_retries(&first().query("iterator", iterator)).await?.error_for_status() };
        response = next.await.map_err(|failure| failure.with_progress_note("The list is not complete."))?;
    }
}

impl ListedAssignment {
    fn to_csv_line(&self, is_terminal: bool) -> String {
        let [plan, anchor] = [&self.plan, &self.anchor].map(|field| field.as_deref().unwrap_or_default());
        spreadsheet::format_csv_line(&self.key, &format!("{plan},{anchor}"), is_terminal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_csv_keys_are_escaped_only_for_a_terminal() {
        let listed = ListedAssignment { key: "\x1b[2J".to_owned(), plan: Some("pro".to_owned()), anchor: None };
        assert_eq!([listed.to_csv_line(true), listed.to_csv_line(false)], ["\"\\u{1b}[2J\",pro,", "\"\x1b[2J\",pro,"]);
    }
}
