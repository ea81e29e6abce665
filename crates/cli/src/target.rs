//! The options that select the cluster that a command calls.

use std::{env, path::PathBuf};

use clap::Args;
use hyper::Uri;

use crate::{
    client::{ApiRequest, Client},
    dev_state,
    error::CliError,
};

/// The default node URLs, which `scripts/cluster` and normally `onceward dev` use.
const DEFAULT_URLS: [&str; 3] = ["http://127.0.0.1:4001", "http://127.0.0.1:4002", "http://127.0.0.1:4003"];

// This has no Debug, because it may contain a token.
#[derive(Args)]
#[command(next_help_heading = "Which cluster")]
pub struct ClusterOptions {
    /// A node, such as http://10.0.0.1:4001. Can be repeated: the first node that responds is used. Default:
    /// ONCEWARD_URL (comma-separated), or else the nodes on this machine.
    #[arg(long, value_name = "URL", value_parser = parse_node_url)]
    url: Vec<Uri>,
    /// The API token. Prefer ONCEWARD_TOKEN, because other users can see the command line.
    #[arg(long)]
    token: Option<String>,
    /// For https: the certificate (PEM) of the CA that signed the nodes' certificates. Default: the public CAs, the
    /// system's, and those in SSL_CERT_FILE.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
}

impl ClusterOptions {
    pub fn client(self) -> Result<Client, CliError> {
        let token = self.token.or_else(|| env::var("ONCEWARD_TOKEN").ok().filter(|token| !token.is_empty()));
        let (nodes, dev_token) = if self.url.is_empty() { default_nodes()? } else { (self.url, None) };
        Client::new(nodes, token.or(dev_token), self.ca)
    }

    /// Returns a client after checking that a node responds. Without that check, a retried call would fail only after
    /// its last attempt.
    pub async fn connect(self) -> Result<Client, CliError> {
        let client = self.client()?;
        client.send(&ApiRequest::get(&["livez"])).await?;
        Ok(client)
    }
}

/// Returns the default nodes, and the token of `onceward dev` if they are its nodes. That token must not be sent to any
/// other node.
fn default_nodes() -> Result<(Vec<Uri>, Option<String>), CliError> {
    if let Ok(urls) = env::var("ONCEWARD_URL") {
        let urls: Result<_, _> = urls.split(',').map(|url| parse_node_url(url.trim())).collect();
        return Ok((urls.map_err(|error| CliError::new(format!("ONCEWARD_URL: {error}")))?, None));
    }
    let (running, token) =
        dev_state::running_cluster().map(|cluster| (cluster.urls, cluster.token)).unwrap_or_default();
    let local = DEFAULT_URLS.map(str::to_owned).into_iter().filter(|url| token.is_none() && !running.contains(url));
    let nodes = running.iter().cloned().chain(local).filter_map(|url| parse_node_url(&url).ok()).collect();
    Ok((nodes, token))
}

/// Parses the URL of a node. The scheme defaults to `http`.
pub fn parse_node_url(text: &str) -> Result<Uri, String> {
    const ALLOWED: &str = "it must be like http://127.0.0.1:4001";
    let url = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url: Uri = url.parse().map_err(|_| ALLOWED)?;
    let known = matches!(url.scheme_str(), Some("http" | "https"));
    if known && url.host().is_some_and(|host| !host.is_empty()) && url.query().is_none() {
        Ok(url)
    } else {
        Err(ALLOWED.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_url_may_omit_the_scheme_but_not_the_host() {
        assert_eq!(parse_node_url("localhost:4001").unwrap(), "http://localhost:4001/");
        assert_eq!(parse_node_url("https://[::1]:4001/limits").unwrap(), "https://[::1]:4001/limits");
        for refused in ["", "http://", "ftp://localhost", "http://a b", "localhost?x=1"] {
            assert!(parse_node_url(refused).is_err(), "{refused}");
        }
    }
}
