//! Validates the rules that involve several settings, beyond each one's own range. A node starts only if they hold.

use std::{
    collections::BTreeSet,
    fmt, io,
    path::{Path, PathBuf},
};

use onceward_core::format::Format;
use onceward_core::{
    cluster::CLUSTER_SIZES,
    idempotency::Account,
    layout::REPLICA_COUNTS,
    webhooks::bounds::{RETRIES_MAX, RETRY_DELAY_S_MAX},
};
use onceward_dispatch::OutboundProxy;
use onceward_tasks::text_file;
use url::Url;

use crate::{
    MOVE_BYTES_PER_S, PeerSecurity, Permission, Role, Secret, Settings, TokenSettings, backup::check_backup,
    gates::is_link_local, portal::check_portal, schema::InvalidSetting, webhooks::HEADER_PREFIXES_MAX,
};

/// How a kind of secret is read from its file, and how short it may be.
struct SecretKind {
    read: fn(&Path) -> io::Result<String>,
    bytes_min: usize,
}

/// An API token's secret. One shorter than [`TOKEN_BYTES_ADVISED`] gets a warning.
const TOKEN: SecretKind = SecretKind { read: text_file::read, bytes_min: 8 };
const TOKEN_BYTES_ADVISED: usize = 16;
/// A peer secret. Anyone who records a handshake between nodes can brute-force it offline. The transport also rejects
/// shorter ones.
const PEER_SECRET: SecretKind = SecretKind { read: text_file::read_key, bytes_min: 16 };
/// An encryption key. Anyone who has a node's files can brute-force it offline.
const ENCRYPTION_KEY: SecretKind = SecretKind { read: text_file::read_key, bytes_min: 32 };
/// The longest secret. A longer one probably comes from the wrong file.
const SECRET_BYTES_MAX: usize = 1_024;

/// Why the settings cannot be used.
#[derive(Debug)]
pub enum SettingsError {
    /// The file cannot be read or is not TOML.
    File { path: PathBuf, detail: String },
    /// Settings that are unknown, have the wrong type or range, or conflict with each other.
    Invalid(Vec<InvalidSetting>),
}

impl std::error::Error for SettingsError {}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingsError::File { path, detail } => write!(f, "{}: {detail}", path.display()),
            SettingsError::Invalid(errors) => {
                let lines: Vec<&str> = errors.iter().map(|InvalidSetting(line)| line.as_str()).collect();
                f.write_str(&lines.join("\n"))
            }
        }
    }
}

/// Checks the settings against each other and replaces every `secret_file` by the secret in it.
pub(super) fn check(settings: &mut Settings, errors: &mut Vec<InvalidSetting>) {
    check_nodes(settings, errors);
    check_cert_and_key("http.tls", &settings.http.tls.cert, &settings.http.tls.key, errors);
    check_cert_and_key("envoy.tls", &settings.envoy.tls.cert, &settings.envoy.tls.key, errors);
    check_peers(settings, errors);
    check_tokens(settings, errors);
    check_raft(settings, errors);
    check_webhooks(settings, errors);
    check_portal(settings, errors);
    check_gates(settings, errors);
    check_backup(settings, errors);
    let is_url = |text: &String| Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    if let Some(endpoint) = settings.traces.endpoint.as_ref().filter(|endpoint| !is_url(endpoint)) {
        errors.push(InvalidSetting(format!(
            "traces.endpoint must be a URL like \"http://127.0.0.1:4318/v1/traces\", not {endpoint:?}"
        )));
    }
    if settings.envoy.config.is_some() && settings.envoy.listen.is_none() {
        errors.push(InvalidSetting("envoy.config is set, but nobody can ask: set envoy.listen, too".to_owned()));
    }
}

impl Settings {
    /// Returns warnings about settings that are valid but probably unintended.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (at, token) in self.auth.tokens.iter().enumerate() {
            if token.secret.as_ref().is_some_and(|secret| secret.reveal().len() < TOKEN_BYTES_ADVISED) {
                warnings.push(format!(
                    "auth.tokens[{at}].secret has fewer than {TOKEN_BYTES_ADVISED} characters, so it is easier to guess"
                ));
            }
        }
        for own in self.cluster.nodes.iter().filter(|node| node.id == self.node.id) {
            let ports =
                [("http", self.http.listen, &own.http_address), ("peers", self.peers.listen, &own.peer_address)];
            for (section, listen, address) in ports {
                if listen.ip().is_loopback() && !is_loopback(address) {
                    warnings.push(format!(
                        "{section}.listen is {listen}, so other machines can't reach this node at {address}: listen on \
                         0.0.0.0:{}",
                        listen.port()
                    ));
                }
            }
        }
        if self.node.accept_old_copy {
            warnings
                .push("node.accept_old_copy is set, so an old copy of the data directory goes unnoticed".to_owned());
        }
        warnings
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<std::net::SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

fn check_nodes(settings: &Settings, errors: &mut Vec<InvalidSetting>) {
    if settings.node.data_dir.as_os_str().is_empty() {
        errors.push(InvalidSetting("node.data_dir is empty".to_owned()));
    }
    let formats = Format::FLOOR.0..=Format::NEWEST.0;
    if let Some(format) = settings.node.max_format.filter(|format| !formats.contains(format)) {
        let (min, max) = formats.into_inner();
        errors.push(InvalidSetting(format!("node.max_format must be from {min} to {max}, not {format}")));
    }
    let is_zone = |zone: &str| {
        (1..=63).contains(&zone.len())
            && zone.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    if let Some(zone) = settings.node.zone.as_deref().filter(|zone| !is_zone(zone)) {
        errors.push(InvalidSetting(format!(
            "node.zone must be 1 to 63 letters, digits, dots, hyphens and underscores, not {zone:?}"
        )));
    }
    if let Some(pace) = settings.cluster.restore_bytes_per_s.filter(|pace| !MOVE_BYTES_PER_S.contains(pace)) {
        let (min, max) = MOVE_BYTES_PER_S.into_inner();
        errors.push(InvalidSetting(format!("cluster.restore_bytes_per_s must be from {min} to {max}, not {pace}")));
    }
    if let Some(bytes) = settings.gates.max_buffered_bytes.filter(|bytes| !crate::gates::BUFFERED_BYTES.contains(bytes))
    {
        let (min, max) = crate::gates::BUFFERED_BYTES.into_inner();
        errors.push(InvalidSetting(format!("gates.max_buffered_bytes must be from {min} to {max}, not {bytes}")));
    }
    let replicas = settings.cluster.replicas;
    if !REPLICA_COUNTS.map(u16::from).contains(&replicas) {
        errors.push(InvalidSetting(format!("cluster.replicas must be 3 or 5, not {replicas}")));
    }
    let nodes = settings.nodes();
    if !CLUSTER_SIZES.contains(&nodes.len()) {
        errors.push(InvalidSetting(format!("cluster.nodes must be 1, 3 or 5 nodes, not {}", nodes.len())));
    }
    let mut ids = BTreeSet::new();
    for (at, node) in nodes.iter().enumerate() {
        if node.id == 0 {
            errors.push(InvalidSetting(format!("cluster.nodes[{at}].id is missing")));
        } else if !ids.insert(node.id) {
            errors.push(InvalidSetting(format!("cluster.nodes[{at}].id {} appears twice", node.id)));
        }
        for (name, address) in [("http_address", &node.http_address), ("peer_address", &node.peer_address)] {
            if !is_host_port(address) {
                errors.push(InvalidSetting(format!("cluster.nodes[{at}].{name} must be host:port, not \"{address}\"")));
            }
        }
    }
    if !ids.contains(&settings.node.id) {
        errors.push(InvalidSetting(format!("node.id {} is not among cluster.nodes", settings.node.id)));
    }
}

/// Returns whether the text is `host:port`.
pub fn is_host_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_v6 = host.starts_with('[') && host.ends_with(']');
    !host.is_empty()
        && (is_v6 || !host.contains(':'))
        && !host.contains(['/', ' '])
        && port.parse::<u16>().is_ok_and(|port| port != 0)
}

fn check_cert_and_key(section: &str, cert: &Option<PathBuf>, key: &Option<PathBuf>, errors: &mut Vec<InvalidSetting>) {
    if cert.is_some() != key.is_some() {
        errors.push(InvalidSetting(format!("{section}.cert and {section}.key go together: set both or none")));
    }
}

fn check_peers(settings: &mut Settings, errors: &mut Vec<InvalidSetting>) {
    let alone = settings.nodes().len() == 1;
    let peers = &mut settings.peers;
    load_secret("peers.secret", PEER_SECRET, &mut peers.secret, &mut peers.secret_file, errors);
    let (accepted, file) = (&mut peers.accepted_secret, &mut peers.accepted_secret_file);
    load_secret("peers.accepted_secret", PEER_SECRET, accepted, file, errors);
    match peers.security {
        PeerSecurity::Hmac if peers.secret.is_none() && !alone => {
            errors.push(InvalidSetting(
                "peers.secret or peers.secret_file is missing: with peers.security = \"hmac\" all nodes share one"
                    .to_owned(),
            ));
        }
        PeerSecurity::Hmac => {}
        PeerSecurity::Mtls => {
            if peers.accepted_secret.is_some() {
                errors.push(InvalidSetting("peers.accepted_secret needs peers.security = \"hmac\"".to_owned()));
            }
            for (name, file) in [("cert", &peers.cert), ("key", &peers.key), ("ca", &peers.ca)] {
                if file.is_none() {
                    errors.push(InvalidSetting(format!("peers.{name} is missing: peers.security = \"mtls\" needs it")));
                }
            }
        }
    }
}

fn check_tokens(settings: &mut Settings, errors: &mut Vec<InvalidSetting>) {
    let listens = [("http", Some(settings.http.listen)), ("envoy", settings.envoy.listen)];
    let tokens = &mut settings.auth.tokens;
    for (section, listen) in listens {
        if let Some(listen) = listen.filter(|listen| tokens.is_empty() && !listen.ip().is_loopback()) {
            errors.push(InvalidSetting(format!(
                "{section}.listen is {listen} and auth.tokens is empty: without tokens a node serves loopback only. \
                 Add [[auth.tokens]], or listen on 127.0.0.1"
            )));
        }
    }
    let mut names = BTreeSet::new();
    let mut secrets = BTreeSet::new();
    for (at, token) in tokens.iter_mut().enumerate() {
        let path = format!("auth.tokens[{at}]");
        check_token(&path, token, errors);
        if !names.insert(token.name.clone()) {
            errors.push(InvalidSetting(format!("{path}.name \"{}\" appears twice", token.name)));
        }
        if let Some(hash) = token.hash()
            && !secrets.insert(hash)
        {
            errors.push(InvalidSetting(format!("{path}.secret is the same as another token's")));
        }
    }
}

fn check_token(path: &str, token: &mut TokenSettings, errors: &mut Vec<InvalidSetting>) {
    if token.name.is_empty() {
        errors.push(InvalidSetting(format!("{path}.name is missing")));
    }
    check_permissions(path, token, errors);
    if let Some(account) = &token.account
        && let Err(error) = Account::parse(account)
    {
        errors.push(InvalidSetting(format!("{path}.account {error}")));
    }
    if token.secret_sha256.is_some() {
        if token.secret.is_some() || token.secret_file.is_some() {
            errors.push(InvalidSetting(format!("{path}.secret_sha256 and the secret itself are both set: choose one")));
        }
        return;
    }
    let known_errors = errors.len();
    load_secret(&format!("{path}.secret"), TOKEN, &mut token.secret, &mut token.secret_file, errors);
    if token.secret.is_none() && errors.len() == known_errors {
        errors.push(InvalidSetting(format!("{path} has no secret: set one of secret, secret_file and secret_sha256")));
    }
    if token.secret.as_ref().is_some_and(|secret| !secret.reveal().bytes().all(|byte| byte.is_ascii_graphic())) {
        errors.push(InvalidSetting(format!(
            "{path}.secret must be visible ASCII without spaces, because it is sent in a header"
        )));
    }
}

fn check_permissions(path: &str, token: &TokenSettings, errors: &mut Vec<InvalidSetting>) {
    match (&token.rights, token.role) {
        (Some(_), Some(_)) => {
            errors.push(InvalidSetting(format!("{path}.rights and {path}.role are both set: choose one")));
        }
        (None, None) => errors.push(InvalidSetting(format!(
            "{path}.rights is missing: a list of {}; or {path}.role, which is {}",
            join_names(Permission::ALL, Permission::as_str),
            join_names(Role::ALL, Role::as_str)
        ))),
        (Some(rights), None) if rights.0.is_empty() => {
            errors.push(InvalidSetting(format!(
                "{path}.rights is empty; expected at least one of {}",
                join_names(Permission::ALL, Permission::as_str)
            )));
        }
        _ => {}
    }
    let (never, allowed): (Vec<Permission>, Vec<Permission>) =
        Permission::ALL.iter().partition(|permission| Permission::NEVER_BOUND.contains(permission));
    if token.account.is_some() && token.rights().iter().any(|permission| never.contains(permission)) {
        errors.push(InvalidSetting(format!(
            "{path}.account: a token for one account never has the rights {}; it may have {}",
            join_names(&never, Permission::as_str),
            join_names(&allowed, Permission::as_str)
        )));
    }
}

fn join_names<T: Copy>(values: &[T], name: impl Fn(T) -> &'static str) -> String {
    values.iter().map(|value| format!("\"{}\"", name(*value))).collect::<Vec<_>>().join(", ")
}

/// Loads a secret from its `_file` setting, if that is set, and checks its length. Trailing newlines in the file are
/// ignored.
fn load_secret(
    name: &str,
    SecretKind { read, bytes_min }: SecretKind,
    secret: &mut Option<Secret>,
    file: &mut Option<PathBuf>,
    errors: &mut Vec<InvalidSetting>,
) {
    if let Some(file) = file.take() {
        if secret.is_some() {
            errors.push(InvalidSetting(format!("{name} and {name}_file are both set: choose one")));
            return;
        }
        match read(&file) {
            Ok(text) => *secret = Some(Secret::new(text.trim_end_matches(['\r', '\n']))),
            Err(error) => errors.push(InvalidSetting(format!("{name}_file: {}: {error}", file.display()))),
        }
    }
    if let Some(secret) = secret {
        let length = secret.reveal().len();
        if !(bytes_min..=SECRET_BYTES_MAX).contains(&length) {
            errors.push(InvalidSetting(format!(
                "{name} must be {bytes_min} to {SECRET_BYTES_MAX} bytes long, not {length}"
            )));
        }
    }
}

fn check_raft(settings: &Settings, errors: &mut Vec<InvalidSetting>) {
    let raft = &settings.raft;
    if raft.election_min_ms < 2 * raft.heartbeat_ms {
        errors.push(InvalidSetting(format!(
            "raft.election_min_ms {} must be at least twice raft.heartbeat_ms {}: one lost heartbeat is no reason for an election",
            raft.election_min_ms, raft.heartbeat_ms
        )));
    }
    if raft.election_max_ms <= raft.election_min_ms {
        errors.push(InvalidSetting(format!(
            "raft.election_max_ms {} must be greater than raft.election_min_ms {}",
            raft.election_max_ms, raft.election_min_ms
        )));
    }
}

fn check_webhooks(settings: &mut Settings, errors: &mut Vec<InvalidSetting>) {
    const RETRY_PAUSE_MS_MAX: u64 = RETRY_DELAY_S_MAX as u64 * 1_000;
    check_cert_and_key("webhooks", &settings.webhooks.cert, &settings.webhooks.key, errors);
    if settings.webhooks.proxy.as_ref().is_some_and(|proxy| OutboundProxy::parse(proxy.reveal()).is_none()) {
        errors.push(InvalidSetting(
            "webhooks.proxy must be like http://proxy.example:3128 or socks5://user:password@proxy.example:1080"
                .to_owned(),
        ));
    }
    if settings.webhooks.proxy.is_none() && !settings.webhooks.no_proxy.0.is_empty() {
        errors.push(InvalidSetting("webhooks.no_proxy has no effect without webhooks.proxy".to_owned()));
    }
    let schedule = &settings.webhooks.retry_schedule_ms.0;
    if schedule.len() > RETRIES_MAX {
        errors.push(InvalidSetting(format!(
            "webhooks.retry_schedule_ms must have at most {RETRIES_MAX} pauses, not {}",
            schedule.len()
        )));
    }
    for (at, pause_ms) in schedule.iter().enumerate() {
        if !(1..=RETRY_PAUSE_MS_MAX).contains(pause_ms) {
            errors.push(InvalidSetting(format!(
                "webhooks.retry_schedule_ms[{at}] must be from 1 to {RETRY_PAUSE_MS_MAX}, not {pause_ms}"
            )));
        }
    }
    let prefixes = &settings.webhooks.header_prefixes.0;
    if !(1..=HEADER_PREFIXES_MAX).contains(&prefixes.len()) {
        errors.push(InvalidSetting(format!(
            "webhooks.header_prefixes must have 1 to {HEADER_PREFIXES_MAX} entries, not {}",
            prefixes.len()
        )));
    }
    for (at, prefix) in prefixes.iter().enumerate() {
        if !(1..=32).contains(&prefix.len())
            || !prefix.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        {
            errors.push(InvalidSetting(format!(
                "webhooks.header_prefixes[{at}] must have 1 to 32 small letters, digits or hyphens"
            )));
        }
    }
    if let Some(url) = &settings.webhooks.portal_url
        && !url::Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.path() == "/")
    {
        errors.push(InvalidSetting(format!(
            "webhooks.portal_url must be like https://webhooks.example.com, without a path, not {url:?}"
        )));
    }
    let mut ids = BTreeSet::new();
    for (at, key) in settings.webhooks.keys.iter_mut().enumerate() {
        let path = format!("webhooks.keys[{at}]");
        if key.id == 0 {
            errors.push(InvalidSetting(format!("{path}.id is missing: a number from 1, another one for each key")));
        } else if !ids.insert(key.id) {
            errors.push(InvalidSetting(format!("{path}.id {} appears twice", key.id)));
        }
        let known_errors = errors.len();
        load_secret(&format!("{path}.secret"), ENCRYPTION_KEY, &mut key.secret, &mut key.secret_file, errors);
        if key.secret.is_none() && errors.len() == known_errors {
            errors.push(InvalidSetting(format!("{path} has no secret: set secret or secret_file")));
        }
    }
}

fn check_gates(settings: &Settings, errors: &mut Vec<InvalidSetting>) {
    for (at, tls) in settings.gates.tls.iter().enumerate() {
        if tls.cert.is_none() || tls.key.is_none() {
            errors.push(InvalidSetting(format!("gates.tls[{at}] must have both cert and key")));
        }
    }
    let own = settings.cluster_ports();
    for (at, upstream) in settings.gates.upstreams.0.iter().enumerate() {
        if let Some(port) = upstream.port().filter(|port| own.contains(port)) {
            errors.push(InvalidSetting(format!(
                "gates.upstreams[{at}] must not have port {port}: Onceward's nodes use it"
            )));
        }
        if upstream.address().is_some_and(is_link_local) {
            errors.push(InvalidSetting(format!("gates.upstreams[{at}] must not be a link-local address")));
        }
    }
}
