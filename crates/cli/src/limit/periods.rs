//! `onceward limit history` and `onceward limit export`: what keys were charged in the periods of a quota.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::key_warnings;
use super::spreadsheet;
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    escape,
    output::{OutputFormat, ProgressCounter, format_table, pluralize, print, print_notice, print_unescaped},
    paging::{PagingArgs, with_next_page_hint},
    policy,
    target::ClusterOptions,
};

const PAGE_LENGTH: u32 = 1_000;
const COLUMNS: &str = "key,start,end,plan,limit,charged,prepaid,overage,final,carried_debt";

#[derive(Args)]
pub struct HistoryArgs {
    policy: String,
    key: String,
    #[command(flatten)]
    paging: PagingArgs,
    #[command(flatten)]
    format: OutputFormat,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
pub struct ExportArgs {
    #[command(flatten)]
    selection: PeriodSelection,
    /// Prints JSON lines instead of CSV.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Args)]
struct PeriodSelection {
    policy: String,
    /// Lists the periods whose last day is in this month, such as 2026-01, or is this day, such as 2026-01-31.
    #[arg(long, value_name = "MONTH|DAY")]
    period: String,
    /// Fails unless the list has all that was charged under this name, and nothing in it can change any more.
    #[arg(long = "final")]
    must_be_final: bool,
    /// Exports only the policy of this name that has this id, which may be deleted.
    #[arg(long)]
    id: Option<u64>,
    /// Counts the list as complete although it lacks what purged policies of this name have charged.
    #[arg(long, conflicts_with = "id")]
    accept_purged: bool,
}

#[derive(Deserialize)]
struct PeriodPage {
    data: Vec<Period>,
    iterator: Option<String>,
    #[serde(default)]
    complete: bool,
    #[serde(default)]
    truncated: bool,
    #[serde(flatten)]
    generations: EarlierGenerations,
}

/// The earlier generations of this policy name that charged something in the requested month or day.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EarlierGenerations {
    policy_id: u64,
    deleted: Vec<u64>,
    purged: bool,
}

#[derive(Deserialize, Serialize)]
struct Period {
    key: String,
    start: String,
    end: String,
    plan: Option<String>,
    limit: u64,
    charged: u64,
    prepaid: u64,
    overage: u64,
    #[serde(rename = "final")]
    is_final: bool,
    #[serde(default)]
    carried_debt: u64,
}

impl Period {
    /// Returns the cells that follow the key. `no_plan` is the text for a key with the default plan.
    fn table_cells(&self, no_plan: &str) -> [String; 9] {
        let [start, end] = [&self.start, &self.end].map(|instant| instant.replace(".000Z", "Z"));
        let [limit, charged, prepaid, overage] =
            [self.limit, self.charged, self.prepaid, self.overage].map(|it| it.to_string());
        let plan = self.plan.as_deref().unwrap_or(no_plan).to_owned();
        [start, end, plan, limit, charged, prepaid, overage, self.is_final.to_string(), self.carried_debt.to_string()]
    }
}

pub async fn history(HistoryArgs { policy, key, paging, format, target }: HistoryArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let response = client.send(&paging.apply_to(ApiRequest::get(&["v1", "limits", &policy, &key, "periods"]))).await?;
    let response = response
        .error_for_status()
        .map_err(|failure| failure.with_advice_for_code("not_found", policy::not_found_advice(&policy)))?;
    key_warnings::fetch_and_show(&client, &policy, &key).await;
    let PeriodPage { data, iterator, .. } = response.parse()?;
    let header = ["START", "END", "PLAN", "LIMIT", "CHARGED", "PREPAID", "OVERAGE", "FINAL", "CARRIED DEBT"];
    let text = match data.is_empty() {
        true => format!("{} was not charged in any period that is kept", escape::escape_single_line(&key)),
        false => format_table(header, data.iter().map(|period| period.table_cells("–"))),
    };
    format.print(&response, &with_next_page_hint(text, iterator))?;
    Ok(ExitCode::SUCCESS)
}

pub async fn export(ExportArgs { selection, json, target }: ExportArgs) -> Result<ExitCode, CliError> {
    let PeriodSelection { period, must_be_final, .. } = &selection;
    let (client, is_terminal) = (target.client()?, io::stdout().is_terminal());
    let mut response = match client.send_with_retries(&selection.request()).await?.error_for_status() {
        Ok(response) => response,
        Err(failure) => return Err(selection.add_error_advice(failure, &client).await),
    };
    let line = |period: &Period| match json {
        true => escape::escape_json(&serde_json::to_string(period).expect("strings and numbers are JSON")),
        false => spreadsheet::format_csv_line(&period.key, &period.table_cells("").join(","), is_terminal),
    };
    let (mut progress, mut open, mut is_complete) = (ProgressCounter::new("period"), 0, true);
    let (mut header, mut lack) = ((!json).then_some(COLUMNS), None);
    loop {
        let PeriodPage { data, iterator, complete, truncated, generations } = response.parse()?;
        lack = lack.or(selection.incomplete_export_reason(truncated, &generations));
        if let Some((why, advice)) = lack.take_if(|_| *must_be_final) {
            return Err(CliError::new(why).with_advice(advice));
        }
        open += data.iter().filter(|period| !period.is_final).count() as u64;
        is_complete &= complete;
        if let Some(doubt) = not_final_reason(period, open, is_complete).filter(|_| *must_be_final) {
            return Err(
                CliError::new(doubt).with_advice("Try again later, or leave out --final to see the counts so far.")
            );
        }
        header.take().map(print).transpose()?;
        if !data.is_empty() {
            print_unescaped(&data.iter().map(line).collect::<Vec<_>>().join("\n"))?;
        }
        progress.add(data.len() as u64);
        let Some(iterator) = iterator else { break };
        let next = async {
            client.send_with_retries(&selection.request().query("iterator", iterator)).await?.error_for_status()
        };
        response = next.await.map_err(|failure| failure.with_progress_note("The list is not complete."))?;
    }
    let doubt = lack.map(|(why, _)| why).or(not_final_reason(period, open, is_complete));
    print_notice(&format!(
        "exported {}; {}",
        pluralize(progress.finish(), "period"),
        doubt.as_deref().unwrap_or("all are final")
    ));
    Ok(ExitCode::SUCCESS)
}

impl PeriodSelection {
    fn request(&self) -> ApiRequest {
        let request = ApiRequest::get(&["v1", "policies", &self.policy, "periods"]);
        let request = request.query("period", &self.period).query("limit", PAGE_LENGTH);
        match (self.id, self.accept_purged) {
            (Some(id), _) => request.query("id", id),
            (None, true) => request.query("accept_purged", true),
            (None, false) => request,
        }
    }

    /// Returns the export command for each of these policy ids, one on each line.
    fn suggested_export_commands(&self, ids: impl IntoIterator<Item = u64>) -> String {
        let (policy, period) =
            (escape::escape_single_line(&self.policy), escape::escape_single_line(self.period.trim()));
        let flag = if self.must_be_final { " --final" } else { "" };
        let command = |id| format!("\n  onceward limit export {policy} --period {period}{flag} --id {id}");
        ids.into_iter().map(command).collect()
    }

    /// Adds advice to an error. If the name has no live policy that keeps periods, the advice lists its deleted
    /// policies.
    async fn add_error_advice(&self, failure: CliError, client: &Client) -> CliError {
        let commands = self.suggested_export_commands(policy::deleted_ids(client, &self.policy).await);
        let advice = format!("These commands export the deleted policies of this name:{commands}");
        match (commands.is_empty(), self.id) {
            (true, None) => failure.with_advice_for_code("not_found", policy::not_found_advice(&self.policy)),
            (true, Some(_)) => failure,
            (false, None) => {
                failure.with_advice_for_code("not_found", &advice).with_advice_for_code("conflict", advice)
            }
            (false, Some(_)) => failure.with_advice_for_code("not_found", advice),
        }
    }

    /// If the export is permanently incomplete, returns the reason and advice.
    fn incomplete_export_reason(
        &self,
        is_truncated: bool,
        generations: &EarlierGenerations,
    ) -> Option<(String, String)> {
        let (EarlierGenerations { policy_id, deleted, purged }, period) =
            (generations, escape::escape_single_line(&self.period));
        if !deleted.is_empty() {
            let commands = self.suggested_export_commands(deleted.iter().copied().chain([*policy_id]));
            let and_purged = if *purged { ", and so had one that is purged" } else { "" };
            let why = format!("a deleted policy of this name has periods in {period}{and_purged}");
            Some((why, format!("Export each policy's part, of which the last is the present one's:{commands}")))
        } else if is_truncated {
            let advice = "Leave out --final to see what is left. A higher keep_periods keeps more from now on.";
            Some((format!("the policy doesn't keep all periods of {period}"), advice.to_owned()))
        } else if *purged && !self.accept_purged {
            let why = format!("a purged policy of this name had periods in {period}");
            Some((why, "If they need no invoice, or were exported before, add --accept-purged.".to_owned()))
        } else {
            None
        }
    }
}

/// Returns why the export may still change, or `None` if it is final.
fn not_final_reason(period: &str, open: u64, is_complete: bool) -> Option<String> {
    match open {
        _ if !is_complete => Some(format!(
            "{} is not over, or its policy was just edited or keeps too few periods, so the list may not be complete",
            escape::escape_single_line(period)
        )),
        0 => None,
        _ => Some("some counts are not final yet".to_owned()),
    }
}
