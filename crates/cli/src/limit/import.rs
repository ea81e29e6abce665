//! `onceward limit import`: stores the assignments of a file in batches, while it reads the file.

use std::{collections::BTreeMap, path::PathBuf, process::ExitCode};

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::{
    assign::{Fields, Only, Policies},
    rows::Rows,
};
use crate::{
    client::{ApiRequest, Client},
    failure::Failure,
    input::Lines,
    output::{Progress, counted, joined, print},
    target::Target,
};

/// A node takes this many assignments in one call.
const BATCH_ROWS_MAX: u64 = 1_000;
/// A node takes a body of 1 MiB, and a byte of a key may need six bytes in JSON.
const BATCH_KEY_BYTES_MAX: usize = 128 << 10;

#[derive(Args)]
pub struct ImportArgs {
    /// A file, or - for the standard input. CSV has the columns key, plan and anchor, in this order unless a header
    /// names them. An empty field keeps what the key has, and - removes it. JSON lines are like
    /// {"key": "ann", "plan": "pro"}, where null removes.
    file: PathBuf,
    #[command(flatten)]
    only: Only,
    /// Checks the whole file, and stores nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

struct Import {
    client: Client,
    policies: Policies,
    rows: Rows,
    dry_run: bool,
    stored: Progress,
    /// How many of them each policy got.
    by_policy: BTreeMap<String, u64>,
}

#[derive(Default)]
struct Batch {
    /// The changes by policy and key, each with its last line. A node takes a key only once in a call.
    parts: BTreeMap<String, BTreeMap<String, (u64, Fields)>>,
    rows: u64,
    key_bytes: usize,
    first_line: u64,
    last_line: u64,
}

#[derive(Deserialize)]
struct Refusal {
    errors: Vec<FieldError>,
}

#[derive(Deserialize)]
struct FieldError {
    /// It is like `assignments[17].anchor`.
    field: String,
    message: String,
}

pub async fn run(ImportArgs { file, only, dry_run, target }: ImportArgs) -> Result<ExitCode, Failure> {
    let client = target.client()?;
    let policies = Policies::read(&client, only).await?;
    let rows = Rows::new(Lines::open(&file)?);
    let mut import =
        Import { client, policies, rows, dry_run, stored: Progress::new("assignment"), by_policy: BTreeMap::new() };
    let outcome = import.all().await;
    let stored = import.stored.end();
    outcome?;
    let counts = joined(import.by_policy.iter().map(|(policy, count)| format!("{count} in {policy}")), ", ");
    let counts = counts.map(|counts| format!(": {counts}")).unwrap_or_default();
    let verb = if dry_run { "would store" } else { "stored" };
    print(&format!("{verb} {}{counts}", counted(stored, "assignment")))?;
    Ok(ExitCode::SUCCESS)
}

impl Import {
    async fn all(&mut self) -> Result<(), Failure> {
        const REPEAT: &str = "It is safe to import the whole file again.";
        loop {
            let mut batch = Batch::default();
            let has_more = self.fill(&mut batch);
            // The rows before a wrong one are stored too, so that its line is the exact border.
            if let Err(failure) = self.store(&batch).await {
                if self.dry_run {
                    return Err(failure.after("Nothing was stored."));
                }
                let Batch { first_line, last_line, .. } = batch;
                let stored = counted(self.stored.count, "assignment");
                let done = format!(
                    "Stored: {stored}, all before line {first_line}. Lines {first_line} to {last_line} may be stored in \
                     part, and later ones are not. {REPEAT}"
                );
                return Err(failure.after(done));
            }
            self.stored.add(batch.rows);
            match has_more {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(failure) if self.dry_run || self.stored.count == 0 => {
                    return Err(failure.after("Nothing was stored."));
                }
                Err(failure) => {
                    let stored = counted(self.stored.count, "assignment");
                    return Err(failure.after(format!("Stored: {stored}, all before this line. {REPEAT}")));
                }
            }
        }
    }

    /// Reads rows until the batch is full, and returns whether more may follow.
    fn fill(&mut self, batch: &mut Batch) -> Result<bool, Failure> {
        while batch.rows < BATCH_ROWS_MAX && batch.key_bytes < BATCH_KEY_BYTES_MAX {
            let Some((line, mut assignment)) = self.rows.next()? else { return Ok(false) };
            let parts = self.policies.divide(&mut assignment).map_err(|why| self.rows.failure(line, why))?;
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

    async fn store(&self, batch: &Batch) -> Result<(), Failure> {
        for (policy, changes) in &batch.parts {
            let with_key = |(key, (_, fields)): (&String, &(u64, Fields))| {
                fields.clone().into_iter().chain([("key".to_owned(), key.as_str().into())]).collect::<Fields>()
            };
            let mut body = json!({ "assignments": changes.iter().map(with_key).collect::<Vec<_>>() });
            if self.dry_run {
                body["dry_run"] = true.into();
            }
            let answer =
                self.client.insist(&ApiRequest::post(&["v1", "policies", policy, "assignments"], body)).await?;
            if answer.is_success() {
                continue;
            }
            let errors = answer.parse().map_or(Vec::new(), |Refusal { errors }| errors);
            let by_line = errors.iter().filter_map(|FieldError { field, message }| {
                let (at, field) = field.strip_prefix("assignments[")?.split_once("].")?;
                let (line, _) = changes.values().nth(at.parse().ok()?)?;
                Some((*line, format!("for {policy}, the {field} {message}")))
            });
            return Err(by_line
                .min()
                .map_or_else(|| answer.failure(), |(line, why)| self.rows.lines.failure(line, why)));
        }
        Ok(())
    }
}
