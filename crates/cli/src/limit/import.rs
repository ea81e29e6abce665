//! `onceward limit import`: checks all assignments of a file, and then stores them in batches.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    process::ExitCode,
};

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::{
    assign::{AssignablePolicies, AssignmentFields, PolicyFilter},
    assignment_reader::AssignmentReader,
    key_warnings,
    spreadsheet::DateOrder,
};
use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    input::BufferedInput,
    output::{ProgressCounter, join_non_empty, pluralize, print},
    target::ClusterOptions,
};

/// The most assignments that a node accepts in one call.
const BATCH_ROWS_MAX: u64 = 1_000;
/// The most key bytes in one batch. A node accepts a body of 1 MiB, and each byte of a key may need six bytes in JSON.
const BATCH_KEY_BYTES_MAX: usize = 128 << 10;
/// The largest input, which is over ten million rows. The file is kept in memory, because a pipe can't be read twice.
const FILE_BYTES_MAX: u64 = 1 << 30;

#[derive(Args)]
pub struct ImportArgs {
    /// A file, or - for the standard input. CSV has the columns key, plan and anchor, in this order unless a header
    /// names them. An empty field keeps what the key has, and - removes it. JSON lines are like
    /// {"key": "ann", "plan": "pro"}, where null removes.
    file: PathBuf,
    #[command(flatten)]
    only: PolicyFilter,
    /// How to read a date like 04/03/2026. Without this, it is refused.
    #[arg(long, value_name = "ORDER")]
    date_order: Option<DateOrder>,
    /// Only checks the file, and stores nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: ClusterOptions,
}

struct Importer {
    client: Client,
    policies: AssignablePolicies,
    rows: AssignmentReader,
    date_order: Option<DateOrder>,
    /// The number of assignments for each policy in the rows read so far.
    by_policy: BTreeMap<String, u64>,
    /// The policies whose warnings have been shown. Only the first batch with warnings is reported for each.
    warned: BTreeSet<String>,
}

#[derive(Default)]
struct ImportBatch {
    /// The changes by policy and key, each with the last line that affected it. They are merged, because a node accepts
    /// each key only once in a call.
    parts: BTreeMap<String, BTreeMap<String, (u64, AssignmentFields)>>,
    rows: u64,
    key_bytes: usize,
    first_line: u64,
    last_line: u64,
}

#[derive(Deserialize)]
struct ValidationErrors {
    errors: Vec<FieldError>,
}

#[derive(Deserialize)]
struct FieldError {
    /// The path of the field, like `assignments[17].anchor`.
    field: String,
    message: String,
}

pub async fn run(ImportArgs { file, only, date_order, dry_run, target }: ImportArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let policies = AssignablePolicies::read(&client, only).await?;
    let text = BufferedInput::read(&file, FILE_BYTES_MAX)?;
    let mut import = Importer {
        client,
        policies,
        rows: AssignmentReader::new(text.lines()),
        date_order,
        by_policy: BTreeMap::new(),
        warned: BTreeSet::new(),
    };
    let mut checked = ProgressCounter::new("checked row");
    let outcome = import.validate_rows(&mut checked).await;
    let checked = checked.finish();
    outcome.map_err(|failure| failure.with_progress_note("Nothing was stored."))?;
    let counts = join_non_empty(import.by_policy.iter().map(|(policy, count)| format!("{count} in {policy}")), ", ");
    let counts = counts.map(|counts| format!(": {counts}")).unwrap_or_default();
    if !dry_run {
        import.rows.restart(text.lines());
        let mut stored = ProgressCounter::new("assignment");
        let outcome = import.store_rows(&mut stored).await;
        stored.finish();
        outcome?;
    }
    let verb = if dry_run { "would store" } else { "stored" };
    print(&format!("{verb} {}{counts}", pluralize(checked, "assignment")))?;
    Ok(ExitCode::SUCCESS)
}

impl Importer {
    /// Validates all rows, locally and with a dry run on a node. The error names the first bad row.
    async fn validate_rows(&mut self, checked: &mut ProgressCounter) -> Result<(), CliError> {
        loop {
            let mut batch = ImportBatch::default();
            let has_more = self.fill_batch(&mut batch);
            // Send the batch before reporting a local error, because the node may reject an earlier row.
            self.send_batch(&batch, true).await?;
            checked.add(batch.rows);
            if !has_more? {
                return Ok(());
            }
        }
    }

    /// Stores the validated rows. That can still fail if the cluster is unavailable, or if a policy changes.
    async fn store_rows(&mut self, stored: &mut ProgressCounter) -> Result<(), CliError> {
        loop {
            let mut batch = ImportBatch::default();
            let has_more = self.fill_batch(&mut batch)?;
            if let Err(failure) = self.send_batch(&batch, false).await {
                let (ImportBatch { first_line, last_line, .. }, stored) =
                    (batch, pluralize(stored.count, "assignment"));
                return Err(failure.with_progress_note(format!(
                    "Stored: {stored}, all before line {first_line}. Lines {first_line} to {last_line} may be stored in \
                     part, and later ones are not. It is safe to import the whole file again."
                )));
            }
            stored.add(batch.rows);
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Reads rows until the batch is full, and returns whether more may follow.
    fn fill_batch(&mut self, batch: &mut ImportBatch) -> Result<bool, CliError> {
        while batch.rows < BATCH_ROWS_MAX && batch.key_bytes < BATCH_KEY_BYTES_MAX {
            let Some((line, mut assignment)) = self.rows.next()? else { return Ok(false) };
            let parts = self
                .policies
                .split_by_policy(&mut assignment, self.date_order)
                .map_err(|why| self.rows.error_at_line(line, why))?;
            for (policy, fields) in parts {
                *self.by_policy.entry(policy.clone()).or_default() += 1;
                let (last_line, all) =
                    batch.parts.entry(policy).or_default().entry(assignment.key.clone()).or_default();
                *last_line = line;
                all.extend(fields);
            }
            if batch.rows == 0 {
                batch.first_line = line;
            }
            batch.last_line = line;
            batch.rows += 1;
            batch.key_bytes += assignment.key.len();
        }
        Ok(true)
    }

    async fn send_batch(&mut self, batch: &ImportBatch, is_dry_run: bool) -> Result<(), CliError> {
        for (policy, changes) in &batch.parts {
            let with_key = |(key, (_, fields)): (&String, &(u64, AssignmentFields))| {
                fields
                    .clone()
                    .into_iter()
                    .chain([("key".to_owned(), key.as_str().into())])
                    .collect::<AssignmentFields>()
            };
            let mut body = json!({ "assignments": changes.iter().map(with_key).collect::<Vec<_>>() });
            if is_dry_run {
                body["dry_run"] = true.into();
            }
            let response = self
                .client
                .send_with_retries(&ApiRequest::post(&["v1", "policies", policy, "assignments"], body))
                .await?;
            if response.is_success() {
                let mut warnings = key_warnings::from_response(&response);
                if !warnings.is_empty() && self.warned.insert(policy.clone()) {
                    warnings.push(format!("these are the warnings for {policy} up to line {}", batch.last_line));
                    key_warnings::show(&warnings);
                }
                continue;
            }
            let errors = response.parse().map_or(Vec::new(), |ValidationErrors { errors }| errors);
            let by_line = errors.iter().filter_map(|FieldError { field, message }| {
                let (at, field) = field.strip_prefix("assignments[")?.split_once("].")?;
                let (line, _) = changes.values().nth(at.parse().ok()?)?;
                Some((*line, format!("for {policy}, the {field} {message}")))
            });
            return Err(by_line
                .min()
                .map_or_else(|| response.to_error(), |(line, why)| self.rows.lines.error_at_line(line, why)));
        }
        Ok(())
    }
}
