//! Starts a proxy with the files that its page shows. Only the ports, the token, the web page's origin and the places
//! where the proxy writes are changed.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
};

use onceward_tests::{cluster::Cluster, ports::free_port};

use super::{
    ORIGIN, PROXY_TOKEN,
    wire::{Head, SentRequest},
};
use crate::docs::{ROOT, split};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Gate,
    ForwardAuth,
}

/// For each recipe: its program, which is also the name of its page, its file, and its mode.
pub const RECIPES: [(&str, &str, Mode); 7] = [
    ("nginx", "gate.conf", Mode::Gate),
    ("nginx", "forward-auth.conf", Mode::ForwardAuth),
    ("caddy", "gate.caddy", Mode::Gate),
    ("caddy", "forward-auth.caddy", Mode::ForwardAuth),
    ("traefik", "gate.yml", Mode::Gate),
    ("traefik", "forward-auth.yml", Mode::ForwardAuth),
    ("haproxy", "haproxy.cfg", Mode::Gate),
];

/// A running proxy. Dropping it kills the process.
pub struct Proxy {
    pub program: &'static str,
    pub mode: Mode,
    pub name: String,
    pub port: u16,
    /// The proxy's number. Its clients use the addresses 127.0.NUMBER.x, so that proxies share no bucket.
    number: u8,
    sent: AtomicU32,
    log: PathBuf,
    child: Child,
}

impl Proxy {
    pub fn start(cluster: &Cluster, number: u8, (program, file, mode): (&'static str, &str, Mode)) -> Proxy {
        let (dir, port) = (cluster.dir().join(format!("proxy-{number}")), free_port());
        fs::create_dir(&dir).unwrap();
        let mut ports = BTreeMap::from([(8000, port), (8001, free_port())]);
        let port_of = |url: &str| url.rsplit(':').next().unwrap().parse::<u16>().unwrap();
        for (id, gate) in cluster.ids().zip(cluster.gates()) {
            ports.extend([(4000 + id, port_of(&cluster.api(id).url)), (4200 + id, port_of(&gate.url))]);
        }
        let page = fs::read_to_string(format!("{ROOT}/docs/edge/{program}.md")).unwrap();
        for (info, text) in split(&page).1 {
            if let Some((_, name)) = info.split_once(' ') {
                let text = with_ports(&text, &ports).replace("TOKEN", PROXY_TOKEN);
                fs::write(dir.join(name), text.replace("https://app.example.com", ORIGIN)).unwrap();
            }
        }
        let log = dir.join("log");
        let output = File::create(&log).unwrap();
        let mut command = command(program, &dir, file);
        command.current_dir(&dir).env("HOME", &dir).env_remove("XDG_CONFIG_HOME").env_remove("XDG_DATA_HOME");
        let child = command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Proxy { program, mode, name: format!("{program} {file}"), port, number, sent: AtomicU32::new(0), log, child }
    }

    /// The address of one of this proxy's clients.
    pub fn client(&self, client: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, self.number, client)
    }

    pub async fn send_from(&self, client: u8, line: &str, headers: &[&str]) -> Result<SentRequest, String> {
        let id = format!("{} {}", self.name, self.sent.fetch_add(1, Ordering::Relaxed));
        SentRequest::send(self.client(client), self.port, id, line, headers).await.map_err(|error| error.to_string())
    }

    pub async fn send(&self, line: &str, headers: &[&str]) -> Result<SentRequest, String> {
        self.send_from(1, line, headers).await
    }

    pub async fn fetch(&self, line: &str, headers: &[&str]) -> Result<Head, String> {
        self.send(line, headers).await?.response().await
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // An error means that the process is gone.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("--- the end of the log of {}, last line first ---", self.name);
            log.lines().rev().take(10).for_each(|line| eprintln!("{line:.400}"));
        }
    }
}

/// Replaces each number that is a key of `ports`.
fn with_ports(text: &str, ports: &BTreeMap<u16, u16>) -> String {
    let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit());
    let runs = runs.map(|run| str::from_utf8(run).unwrap());
    runs.map(|run| run.parse().ok().and_then(|port| ports.get(&port)).map_or(run.to_owned(), u16::to_string)).collect()
}

/// Runs the proxy as one process in the foreground, which writes only to `dir`.
fn command(program: &str, dir: &Path, file: &str) -> Command {
    let (mut command, path) = (Command::new(program), dir.join(file));
    let recipe = fs::read_to_string(&path).unwrap_or_else(|_| panic!("the page of {program} has no {file}"));
    match program {
        "nginx" => {
            let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
            let temporary = kinds.map(|kind| format!("{kind}_temp_path {kind};")).concat();
            fs::write(&path, recipe.replacen("http {", &format!("http {{ access_log off; {temporary}"), 1)).unwrap();
            let globals = "daemon off; master_process off; user root; pid pid; error_log stderr;";
            command.arg("-p").arg(dir).arg("-c").arg(path).args(["-g", globals]);
        }
        "caddy" => {
            fs::write(&path, format!("{{\n\tadmin off\n}}\n{recipe}")).unwrap();
            command.args(["run", "--config", file, "--adapter", "caddyfile"]);
        }
        "traefik" => {
            fs::create_dir(dir.join("routes")).unwrap();
            for file in ["common.yml", file] {
                fs::copy(dir.join(file), dir.join("routes").join(file)).unwrap();
            }
            command.arg("--configFile=traefik.yml");
        }
        _ => {
            command.args(["-db", "-f", file]);
        }
    }
    command
}
