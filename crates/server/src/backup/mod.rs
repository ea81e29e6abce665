//! Takes backups: on an operator's [`command`], through the HTTP API ([`remote`]), or on the [`schedule`] in the
//! settings.

pub(crate) mod command;
mod remote;
pub(crate) mod schedule;

use std::time::Duration;

use onceward_backup::{Manifest, S3Config};
use onceward_settings::BackupSettings;

/// How long a backup retries an unavailable shard. An election takes a second or two.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the S3 configuration from the settings, with the environment as a fallback for missing values.
pub(crate) fn s3_config(settings: &BackupSettings) -> S3Config {
    let environment = S3Config::from_env();
    S3Config {
        endpoint: settings.s3_endpoint.clone().or(environment.endpoint),
        region: settings.s3_region.clone().or(environment.region),
        ca: settings.s3_ca.clone().or(environment.ca),
        role: settings.s3_role,
        proxy: settings.s3_proxy.as_ref().map(|proxy| proxy.reveal().to_owned()),
        virtual_hosted: settings.s3_virtual_hosted,
        ..environment
    }
}

fn clear_text_warning(manifest: &Manifest) -> Option<String> {
    (manifest.clear_secrets > 0).then(|| {
        format!(
            "the backup has secrets of webhook endpoints in clear text ({} in all): set webhooks.keys, and run `onceward reencrypt`",
            manifest.clear_secrets
        )
    })
}
