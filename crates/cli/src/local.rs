//! Writes and reads the settings files of a cluster whose nodes all run on this machine.

use std::{
    fs,
    io::Write,
    net::{Ipv4Addr, TcpListener},
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use clap::Args;
use onceward_tasks::text_file;

use crate::error::CliError;

/// The default HTTP port of the first node. The other nodes use the following ports.
pub const PORT: u16 = 4001;
/// The ports that the first node may have.
pub const FIRST_PORTS: RangeInclusive<i64> = 1024..=65_000;
/// The offsets from a node's HTTP port to its ports for peers, gates and Envoy.
const PEER_PORT_OFFSET: u16 = 100;
pub(crate) const GATE_PORT_OFFSET: u16 = 200;
pub(crate) const ENVOY_PORT_OFFSET: u16 = 300;

/// Writes the settings of a cluster on this machine: DIR/node-1.toml, DIR/node-2.toml and so on.
#[derive(Args)]
pub struct LocalArgs {
    /// The directory for settings and data.
    dir: PathBuf,
    /// 1, 3 or 5.
    #[arg(long, value_name = "N", default_value = "3", value_parser = nodes)]
    nodes: u16,
    /// The HTTP port of the first node. The others have the next ones, peers use ports that are 100 higher, gates 200,
    /// and the Envoy rate limit service 300.
    #[arg(long, default_value_t = PORT, value_parser = clap::value_parser!(u16).range(FIRST_PORTS))]
    port: u16,
}

impl LocalArgs {
    pub fn write(&self) -> Result<(), CliError> {
        write(&self.dir, self.nodes, self.port).map(|_| ())
    }
}

/// Parses the number of nodes, which must be 1, 3 or 5.
pub fn nodes(text: &str) -> Result<u16, String> {
    match text {
        "1" | "3" | "5" => Ok(text.parse().expect("it is a digit")),
        _ => Err("a cluster has 1, 3 or 5 nodes".to_owned()),
    }
}

/// The HTTP ports of a cluster.
pub fn http_ports(nodes: u16, first: u16) -> impl Iterator<Item = u16> {
    first..first + nodes
}

/// Returns a port that the cluster needs and that is already in use, if there is one.
pub fn port_in_use(nodes: u16, first: u16) -> Option<u16> {
    let needed = http_ports(nodes, first)
        .flat_map(|port| [0, PEER_PORT_OFFSET, GATE_PORT_OFFSET, ENVOY_PORT_OFFSET].map(|more| port + more));
    needed.into_iter().find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_err())
}

pub fn settings_file(dir: &Path, node: u16) -> PathBuf {
    dir.join(format!("node-{node}.toml"))
}

/// Returns 128 random bits in hex.
pub(crate) fn new_secret() -> Result<String, CliError> {
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).map_err(|error| CliError::new(format!("cannot make a secret: {error}")))?;
    Ok(secret.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Writes a settings file for each node, and returns their paths. The data directories will be next to them.
pub fn write(dir: &Path, nodes: u16, first: u16) -> Result<Vec<PathBuf>, CliError> {
    let error = |error: &dyn std::fmt::Display| CliError::new(format!("{}: {error}", dir.display()));
    fs::create_dir_all(dir).map_err(|e| error(&e))?;
    let dir = dir.canonicalize().map_err(|e| error(&e))?;
    let secret = new_secret()?;
    let files = (1..=nodes).map(|node| {
        let file = settings_file(&dir, node);
        let mut out = fs::File::create(&file).map_err(|e| error(&e))?;
        out.write_all(render_settings(&dir, node, nodes, first, &secret).as_bytes()).map_err(|e| error(&e))?;
        Ok(file)
    });
    files.collect()
}

fn render_settings(dir: &Path, node: u16, nodes: u16, first: u16, secret: &str) -> String {
    let port = first + node - 1;
    let data_dir = toml::Value::String(dir.join(format!("node-{node}")).display().to_string());
    let mut text = format!(
        r#"# A node of a cluster on this machine, for trying things.
[node]
id = {node}
data_dir = {data_dir}

[http]
listen = "127.0.0.1:{port}"
# No load balancer needs time to notice that the node stops.
drain_ms = 0

[peers]
listen = "127.0.0.1:{}"
secret = "{secret}"

[webhooks]
allow_private = ["127.0.0.0/8", "::1/128"]

[gates]
listen = "127.0.0.1:{}"
upstreams = ["http://127.0.0.1:*", "http://localhost:*"]

[envoy]
listen = "127.0.0.1:{}"

[storage]
min_free_bytes = 0
"#,
        port + PEER_PORT_OFFSET,
        port + GATE_PORT_OFFSET,
        port + ENVOY_PORT_OFFSET
    );
    for (node, port) in (1..).zip(http_ports(nodes, first)) {
        let peer_port = port + PEER_PORT_OFFSET;
        text.push_str(&format!(
            "\n[[cluster.nodes]]\nid = {node}\nhttp_address = \"127.0.0.1:{port}\"\n\
             peer_address = \"127.0.0.1:{peer_port}\"\n"
        ));
    }
    text
}

/// Returns the HTTP ports of the cluster whose settings are in `dir`, or an empty list if there is no cluster.
pub fn read_ports(dir: &Path) -> Result<Vec<u16>, CliError> {
    let files = (1..).map(|node| settings_file(dir, node)).take_while(|file| file.exists());
    let port = |file: PathBuf| {
        let settings: toml::Table = text_file::read(&file).ok()?.parse().ok()?;
        settings.get("http")?.get("listen")?.as_str()?.rsplit_once(':')?.1.parse().ok()
    };
    files
        .map(|file| port(file.clone()).ok_or_else(|| CliError::new(format!("{} has no http.listen", file.display()))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_settings_keep_their_ports_and_share_one_peer_secret() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read_ports(dir.path()).unwrap().is_empty());
        let files = write(dir.path(), 3, 5001).unwrap();
        assert_eq!(read_ports(dir.path()).unwrap(), [5001, 5002, 5003]);
        let secrets = files.iter().map(|file| {
            let settings: toml::Table = fs::read_to_string(file).unwrap().parse().unwrap();
            settings["peers"]["secret"].as_str().unwrap().to_owned()
        });
        let secrets: Vec<String> = secrets.collect();
        assert!(secrets[0].len() == 32 && secrets.iter().all(|secret| *secret == secrets[0]));
    }
}
