//! `onceward reencrypt`: encrypts the confidential values of all endpoints with the newest key.

use std::process::ExitCode;

use clap::Args;
use hyper::Method;
use serde::Deserialize;

use crate::{EXIT_NO, client::ApiRequest, error::CliError, output::print, target::ClusterOptions};

/// The token needs the permission `cluster`. The exit status is 1 if some values can't be decrypted. It is safe to
/// repeat.
#[derive(Args)]
pub struct ReencryptArgs {
    #[command(flatten)]
    target: ClusterOptions,
}

#[derive(Deserialize)]
struct ReencryptBatch {
    key: u32,
    encrypted: u64,
    unreadable: u64,
    next: Option<String>,
}

pub async fn run(ReencryptArgs { target }: ReencryptArgs) -> Result<ExitCode, CliError> {
    let client = target.client()?;
    let first = || ApiRequest::new(Method::POST, &["v1", "cluster", "reencrypt"], None);
    let mut all: ReencryptBatch = client.send(&first()).await?.error_for_status()?.parse()?;
    while let Some(cursor) = all.next {
        let page: ReencryptBatch = client.send(&first().query("cursor", cursor)).await?.error_for_status()?.parse()?;
        if page.key != all.key {
            let keys = format!("the nodes encrypt with different keys, {} and {}", all.key, page.key);
            return Err(CliError::new(keys).with_advice("Give all nodes the same webhooks.keys."));
        }
        all = ReencryptBatch {
            encrypted: all.encrypted + page.encrypted,
            unreadable: all.unreadable + page.unreadable,
            ..page
        };
    }
    let ReencryptBatch { key, encrypted, unreadable, .. } = all;
    if unreadable > 0 {
        print(&format!(
            "{encrypted} values were encrypted with key {key}. No key in webhooks.keys decrypts {unreadable} others: add \
             their key again, and repeat this."
        ))?;
        return Ok(ExitCode::from(EXIT_NO));
    }
    print(&format!(
        "{encrypted} values were encrypted anew, and all have key {key} now.\nEarlier backups still need the old keys. Keep \
         a copy of those until these backups are deleted."
    ))?;
    Ok(ExitCode::SUCCESS)
}
