//! The settings of a node: their types, defaults and ranges, and the rules between them.
//!
//! They come from a TOML file, the environment and flags, where each overrides the one before. The result is one
//! checked [`Settings`], or all errors by name. `cluster/onceward.example.toml` documents each setting, and a test
//! compares the two.

mod backup;
mod check;
mod gates;
mod load;
mod portal;
mod schema;
mod tokens;
mod webhooks;

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, time::Duration};

pub use backup::BackupSettings;
pub use check::SettingsError;
pub use check::is_host_port;
pub use gates::{AllowedUpstream, GateSettings, is_link_local, parse_origin};
pub use load::{SettingOverride, SettingsSources, effective_toml, load};
use onceward_core::cluster::{DATA_SHARDS_DEFAULT, DATA_SHARDS_MAX, REPLICATION_FACTOR};
use onceward_dispatch::Cidr;
pub use portal::{Logo, PortalSettings};
pub use schema::{List, Secret, Setting, SettingDeclaration};
use schema::{choice, section};
pub use tokens::{AuthSettings, Permission, Role, SecretHash, TokenExpiry, TokenSettings};
pub use webhooks::{KeySettings, WebhookSettings};

section! {
    /// Everything that can be set.
    Settings {
        node: NodeSettings = NodeSettings::default();
        http: HttpSettings = HttpSettings::default();
        peers: PeerSettings = PeerSettings::default();
        cluster: ClusterSettings = ClusterSettings::default();
        auth: AuthSettings = AuthSettings::default();
        webhooks: WebhookSettings = WebhookSettings::default();
        portal: PortalSettings = PortalSettings::default();
        gates: GateSettings = GateSettings::default();
        envoy: EnvoySettings = EnvoySettings::default();
        raft: RaftSettings = RaftSettings::default();
        storage: StorageSettings = StorageSettings::default();
        backup: BackupSettings = BackupSettings::default();
        log: LogSettings = LogSettings::default();
        traces: TraceSettings = TraceSettings::default();
    }
}

section! {
    TraceSettings {
        /// The URL of an OTLP collector that takes traces. `None`: nothing is traced.
        endpoint: Option<String> = None;
        /// A PEM file with CAs that the collector may have, besides the public and the system's ones.
        ca: Option<PathBuf> = None;
        /// One request of this many is traced, besides those that their senders trace. 0: only these.
        one_in: u32 = 100;
    }
}

section! {
    NodeSettings {
        /// The number of this node in `cluster.nodes`.
        id: u16 = 1, in 1..=u16::MAX;
        /// Where the log and the state are stored.
        data_dir: PathBuf = PathBuf::from("onceward-data");
        /// The node acts as a build that supports no newer format than this: 8 or 9.
        max_format: Option<u16> = None;
        /// The node takes part even if its data directory is an old copy.
        accept_old_copy: bool = false;
        /// The cluster places the replicas of a shard in different zones.
        zone: Option<String> = None;
    }
}

section! {
    HttpSettings {
        listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 4001));
        tls: TlsSettings = TlsSettings::default();
        /// A larger body gets 413. The default is enough for the largest response that `complete` stores, with each
        /// byte written as a six-byte escape, and for 0.8 MB of messages with it.
        max_body_bytes: u32 = 5 << 19, in 16_384..=1 << 22;
        /// How many bytes of bodies and answers above 64 KiB may be in memory at once, over all connections. A request
        /// beyond that gets 503. Answers may wait for room, at most half as much again.
        max_buffered_bytes: u32 = 64 << 20, in 1 << 22..=1 << 30;
        /// The size of the request line and the headers together. A larger head gets 431.
        max_header_bytes: u32 = 16_384, in 1_024..=65_536;
        max_headers: u32 = 64, in 16..=256;
        /// The number of open connections. One client address gets at most half of them. A further connection takes
        /// the place of an idle one. Without any, it gets 503 and is closed, unless it asks for the node's health.
        max_connections: u32 = 4_096, in 1..=1_000_000;
        /// The number of requests that are worked on at once. A further one gets 503.
        max_in_flight: u32 = 4_096, in 1..=1_000_000;
        /// A connection is closed if no complete request head arrives for this long, or if the client reads nothing of
        /// its answers for this long. Load balancers keep their connections for 60 s, and must not find a closed one.
        idle_timeout_ms: u32 = 75_000, in 100..=3_600_000;
        /// Proxies whose `forwarded_header` names the client. They may use all connections. An empty list says that
        /// there is no proxy, and `None` that nobody has said.
        trusted_proxies: Option<List<Cidr>> = None;
        forwarded_header: ForwardedHeader = ForwardedHeader::XForwardedFor;
        /// How long `/readyz` answers 503 before a stopping node stops accepting connections.
        drain_ms: u32 = 200, in 0..=60_000;
        reset_format: ResetFormat = ResetFormat::Unix;
    }
}

impl HttpSettings {
    pub fn trusted_proxies(&self) -> &[Cidr] {
        self.trusted_proxies.as_ref().map_or(&[], |list| &list.0)
    }
}

choice! {
    /// The header in which trusted proxies name the client.
    ForwardedHeader {
        XForwardedFor = "X-Forwarded-For",
        /// That of RFC 7239.
        Forwarded = "Forwarded",
    }
}

section! {
    TlsSettings {
        /// PEM: the certificate and its chain.
        cert: Option<PathBuf> = None;
        /// PEM: its private key.
        key: Option<PathBuf> = None;
    }
}

choice! {
    /// The meaning of `RateLimit-Reset`.
    ResetFormat {
        /// Seconds since the Unix epoch.
        Unix = "unix",
        /// Seconds from now.
        Delta = "delta",
    }
}

section! {
    /// The rate limit service for Envoys.
    EnvoySettings {
        /// Envoys ask here, over gRPC. Without it, this node has no such service.
        listen: Option<SocketAddr> = None;
        tls: TlsSettings = TlsSettings::default();
        /// A file with the limits of a domain, or a directory with such files.
        config: Option<PathBuf> = None;
        /// Several files may have the same domain.
        merge_domains: bool = false;
        /// The unit `month` is a calendar month of UTC, and not the last 30 days.
        calendar_months: bool = false;
    }
}

section! {
    PeerSettings {
        listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 4101));
        security: PeerSecurity = PeerSecurity::Hmac;
        /// With `hmac`: the same on all nodes.
        secret: Option<Secret> = None;
        secret_file: Option<PathBuf> = None;
        /// With `hmac`: other nodes may prove this one instead.
        accepted_secret: Option<Secret> = None;
        accepted_secret_file: Option<PathBuf> = None;
        /// With `mtls`, PEM: this node's certificate, its key, and the authority that signed all nodes' certificates.
        cert: Option<PathBuf> = None;
        key: Option<PathBuf> = None;
        ca: Option<PathBuf> = None;
    }
}

choice! {
    /// How nodes prove to each other who they are.
    PeerSecurity {
        /// A mutual challenge with a shared secret. Links that leave the machine derive their TLS keys from it.
        Hmac = "hmac",
        /// TLS with a certificate on both sides.
        Mtls = "mtls",
    }
}

section! {
    ClusterSettings {
        /// Used only once, when the cluster is founded.
        data_shards: u16 = DATA_SHARDS_DEFAULT, in 1..=DATA_SHARDS_MAX;
        /// Used until the cluster first changes its nodes or replicas.
        replicas: u16 = REPLICATION_FACTOR as u16;
        /// A replica that moves gets its rows no faster than this.
        move_bytes_per_s: u64 = 32 << 20, in MOVE_BYTES_PER_S;
        /// The same for a restored cluster that is not ready yet.
        restore_bytes_per_s: Option<u64> = None;
        /// A node that has lost its data directory, or has found damage in it, is replaced without an operator.
        self_healing: bool = false;
        /// The least time between two such replacements of one node.
        self_healing_every_s: u32 = 86_400, in 1..=31_536_000;
        /// The nodes of the founding, including this one. A node that joins names only itself. If it is empty, this
        /// node is a cluster of its own.
        nodes: Vec<NodeAddress> = Vec::new();
    }
}

const MOVE_BYTES_PER_S: std::ops::RangeInclusive<u64> = 64 << 10..=16 << 30;

impl ClusterSettings {
    /// Returns the shortest interval between two self-healings of a node, or `None` if self-healing is off.
    pub fn self_healing_interval(&self) -> Option<Duration> {
        self.self_healing.then(|| Duration::from_secs(self.self_healing_every_s.into()))
    }

    /// Returns the restore rate in bytes per second, if the operator has chosen one: `restore_bytes_per_s`, or else a
    /// changed `move_bytes_per_s`. The default of the latter doesn't count, because the packaged configuration file
    /// spells out every default.
    pub fn restore_rate(&self) -> Option<u64> {
        let of_moves = Some(self.move_bytes_per_s).filter(|rate| *rate != Self::default().move_bytes_per_s);
        self.restore_bytes_per_s.or(of_moves)
    }
}

section! {
    /// The addresses of a node.
    NodeAddress {
        id: u16 = 0, in 1..=u16::MAX;
        /// `host:port` of its HTTP API.
        http_address: String = String::new();
        /// `host:port` of its peer port.
        peer_address: String = String::new();
    }
}

section! {
    RaftSettings {
        heartbeat_ms: u32 = 240, in 20..=5_000;
        /// The election timeouts of a shard's replicas, see `onceward_consensus::RaftTiming`.
        election_min_ms: u32 = 500, in 100..=30_000;
        election_max_ms: u32 = 700, in 150..=60_000;
        /// A shard's log is cut after this many entries, or after `snapshot_bytes`.
        snapshot_entries: u64 = 100_000, in 100..=100_000_000;
        /// This many bytes of a busy log are kept, and up to four times as many for nodes that lag or are away.
        snapshot_bytes: u64 = 64 << 20, in 16 << 10..=16 << 30;
    }
}

section! {
    StorageSettings {
        /// Memory for blocks read from disk, indexes and filters included.
        block_cache_bytes: u64 = 32 << 20, in 8 << 20..=64 << 30;
        /// Memory for rows not yet written to table files, over all tables.
        memtable_bytes: u64 = 32 << 20, in 8 << 20..=16 << 30;
        /// If less than this is free on the disk, the node refuses writes that need space. With 0 it never does.
        min_free_bytes: u64 = 1 << 30, in 0..=1 << 44;
        /// How often the node reads all its files to find damage.
        verify_every_s: u32 = 604_800, in 1..=31_536_000;
    }
}

section! {
    LogSettings {
        level: LogLevel = LogLevel::Info;
        format: LogFormat = LogFormat::Text;
    }
}

choice! {
    LogLevel {
        Error = "error",
        Warn = "warn",
        Info = "info",
        Debug = "debug",
        Trace = "trace",
    }
}

choice! {
    LogFormat {
        Text = "text",
        /// One JSON object a line.
        Json = "json",
    }
}

impl Settings {
    /// Returns all nodes of the cluster: the configured ones, or else only this node.
    pub fn nodes(&self) -> Vec<NodeAddress> {
        if !self.cluster.nodes.is_empty() {
            return self.cluster.nodes.clone();
        }
        vec![NodeAddress {
            id: self.node.id,
            http_address: self.http.listen.to_string(),
            peer_address: self.peers.listen.to_string(),
        }]
    }

    /// Returns the ports that Onceward's nodes use, as far as this node knows them. A gate must not use them as an
    /// upstream.
    pub fn cluster_ports(&self) -> BTreeSet<u16> {
        let nodes = self.nodes();
        let addresses = nodes.iter().flat_map(|node| [&node.http_address, &node.peer_address]);
        let ports = addresses.filter_map(|address| address.rsplit_once(':')?.1.parse().ok());
        let listens = [Some(self.http.listen), Some(self.peers.listen), self.gates.listen, self.envoy.listen];
        ports.chain(listens.into_iter().flatten().map(|listen| listen.port())).collect()
    }

    /// Returns the name and notation of every setting.
    pub fn setting_declarations() -> Vec<SettingDeclaration> {
        let mut declared = Vec::new();
        Settings::declare("", &mut declared);
        declared
    }
}
