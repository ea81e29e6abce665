//! `onceward dev --set`: settings that all nodes get in addition to their files. The nodes check names and values.

use std::env;

use serde::{Deserialize, de::IgnoredAny};

use crate::{
    client::{ApiRequest, Client},
    error::CliError,
    escape::escape_single_line,
};

/// The variable and value that the container image sets for `onceward start`. The user didn't set it, so it gets no
/// warning.
const SET_BY_IMAGE: (&str, &str) = ("ONCEWARD_NODE__DATA_DIR", "/var/lib/onceward");

#[derive(Clone)]
pub struct SettingOverride {
    name: String,
    value: String,
}

impl SettingOverride {
    /// Parses `KEY=VALUE`.
    pub fn parse(text: &str) -> Result<SettingOverride, String> {
        let (name, value) = text.split_once('=').ok_or("it must be KEY=VALUE, e.g. webhooks.ca=ca.pem")?;
        let (name, value) = (name.trim().to_owned(), value.to_owned());
        unsupported_reason(&name).map_or(Ok(SettingOverride { name, value }), |why| Err(why.to_owned()))
    }

    /// Returns the option for `onceward init` and `onceward start`.
    pub fn to_cli_argument(&self) -> String {
        format!("--set={}={}", self.name, self.value)
    }

    pub fn is_api_token_setting(&self) -> bool {
        self.name.starts_with("auth.tokens")
    }
}

/// If `onceward dev` doesn't allow this setting, returns why, and what to do instead.
fn unsupported_reason(name: &str) -> Option<&'static str> {
    Some(match Vec::from_iter(name.split('.'))[..] {
        ["node", "data_dir"] => "each node has its own directory; choose their place with --data",
        ["node", "id"] | ["cluster", "nodes", ..] => "the nodes are numbered from 1; choose how many with --nodes",
        [_, "listen"] => "each node has its own ports; choose them with --port and --expose",
        ["peers", _] | ["http", "tls", ..] => {
            "the nodes of `onceward dev` use plain HTTP and a secret of their own; for this setting, write files with \
             `onceward config local`, and run `onceward start`"
        }
        _ => return None,
    })
}

/// Returns a warning for each setting in the environment that `--set` doesn't override. The warnings omit the values,
/// which may be secrets.
pub fn ignored_env_var_warnings(given: &[SettingOverride]) -> Vec<String> {
    let variables = env::vars_os().filter(|(variable, value)| variable != SET_BY_IMAGE.0 || value != SET_BY_IMAGE.1);
    let warn = |variable: String| {
        let name =
            variable.strip_prefix("ONCEWARD_").filter(|rest| rest.contains("__"))?.to_lowercase().replace("__", ".");
        let remedy =
            unsupported_reason(&name).map_or_else(|| format!("pass --set {name}=\"${variable}\""), str::to_owned);
        given
            .iter()
            .all(|it| it.name != name)
            .then(|| escape_single_line(&format!("`onceward dev` ignores {variable}: {remedy}")))
    };
    variables.filter_map(|(variable, _)| warn(variable.into_string().ok()?)).collect()
}

/// Fails if `--set` gives a different number of shards than the cluster has. A node reads that setting only to
/// bootstrap a cluster.
pub async fn check_shard_count(given: &[SettingOverride], client: &Client) -> Result<(), CliError> {
    #[derive(Deserialize)]
    struct Cluster {
        shards: Vec<IgnoredAny>,
    }

    let wanted =
        given.iter().rfind(|it| it.name == "cluster.data_shards").and_then(|it| it.value.trim().parse::<usize>().ok());
    let Some(wanted) = wanted else { return Ok(()) };
    let Cluster { shards } = client.send(&ApiRequest::get(&["v1", "cluster"])).await?.error_for_status()?.parse()?;
    // One of them is the system shard.
    match shards.len().saturating_sub(1) {
        has if has == wanted => Ok(()),
        has => {
            Err(CliError::new(format!("this cluster was founded with cluster.data_shards={has}, which can't change"))
                .with_advice("Leave out that --set, or choose another --data."))
        }
    }
}
