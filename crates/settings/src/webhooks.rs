//! `[webhooks]`: how messages are delivered, and how long they are kept.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use onceward_core::webhooks::bounds::{JOB_RATE_DEFAULT, RETENTION_DAYS_DEFAULT};
use onceward_dispatch::{Cidr, DispatchConfig, NoProxyRule, SsrfGuard, TransportConfig, Vault};
use toml::Value;

use crate::schema::{InvalidSetting, List, Notation, Secret, Setting, SettingDeclaration, describe_value, section};

const SECOND_MS: u64 = 1_000;
const HOUR_MS: u64 = 3_600 * SECOND_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The most entries in `webhooks.header_prefixes`. Each adds three headers to every delivery.
pub(super) const HEADER_PREFIXES_MAX: usize = 4;

section! {
    WebhookSettings {
        /// The pauses between attempts. Each is varied by up to a fifth. A delivery is given up if the attempt after
        /// the last pause fails.
        retry_schedule_ms: List<u64> = List(vec![
            5 * SECOND_MS, 300 * SECOND_MS, 1_800 * SECOND_MS, 2 * HOUR_MS, 5 * HOUR_MS, 10 * HOUR_MS, 14 * HOUR_MS,
            20 * HOUR_MS, 24 * HOUR_MS,
        ]);
        /// The time limit of one attempt: name resolution, connection, TLS, head and body.
        timeout_ms: u32 = 30_000, in 100..=120_000;
        /// An endpoint is disabled if its messages are given up for this long without a success in between.
        disable_after_ms: u64 = 5 * DAY_MS, in SECOND_MS..=365 * DAY_MS;
        /// How long messages, their payloads and attempts are kept.
        retention_days: u32 = RETENTION_DAYS_DEFAULT as u32, in 1..=3_650;
        /// How many attempts this node makes at once. One application gets at most half of them.
        in_flight_max: u32 = 1_024, in 16..=65_536;
        /// How many attempts one endpoint gets at once. With 32, a receiver that takes 250 ms gets 128 messages a second.
        /// An endpoint also gets at most a fifth of `in_flight_max`.
        endpoint_in_flight_max: u32 = 32, in 1..=1_024;
        /// How many messages the jobs of a shard send again in a second, at most.
        job_rate: u32 = JOB_RATE_DEFAULT, in 1_000..=1_000_000;
        /// Ranges of addresses that webhooks may reach although they aren't public.
        allow_private: List<Cidr> = List(Vec::new());
        /// Deliveries carry `PREFIX-id`, `PREFIX-timestamp` and `PREFIX-signature` for each of these.
        header_prefixes: List<String> = List(vec!["webhook".to_owned(), "svix".to_owned()]);
        /// Endpoints must have an https URL.
        https_only: bool = false;
        /// Endpoints may name only event types that exist, and every schema must compile.
        strict_event_types: bool = false;
        /// Receivers may choose HTTP/2.
        http2: bool = true;
        /// Certificates of authorities that are trusted in addition to the public and the system's ones.
        ca: Option<PathBuf> = None;
        /// What receivers get that ask for a certificate.
        cert: Option<PathBuf> = None;
        key: Option<PathBuf> = None;
        /// Deliveries go through this proxy. Its URL may have a password.
        proxy: Option<Secret> = None;
        /// The hosts that deliveries reach without the proxy.
        no_proxy: List<NoProxyRule> = List(Vec::new());
        /// What links to the portal begin with. `None`: the address that the call for the link went to.
        portal_url: Option<String> = None;
        /// They encrypt the confidential parts of endpoints.
        keys: Vec<KeySettings> = Vec::new();
    }
}

section! {
    KeySettings {
        /// Stored with what the key encrypts. 0: missing.
        id: u32 = 0;
        secret: Option<Secret> = None;
        secret_file: Option<PathBuf> = None;
    }
}

impl WebhookSettings {
    pub fn retention(&self) -> Duration {
        Duration::from_millis(u64::from(self.retention_days) * DAY_MS)
    }

    pub fn retention_us(&self) -> u64 {
        u64::from(self.retention_days) * DAY_MS * 1_000
    }

    pub fn build_vault(&self) -> Vault {
        Vault::new(self.keys.iter().map(|key| {
            let secret = key.secret.as_ref().expect("checked settings have a secret for each key");
            (key.id, secret.reveal().as_bytes())
        }))
    }

    /// The configuration of this node's dispatchers.
    pub fn dispatch_config(&self, transport: TransportConfig) -> DispatchConfig {
        DispatchConfig {
            schedule: self.retry_schedule_ms.0.iter().copied().map(Duration::from_millis).collect(),
            timeout: Duration::from_millis(u64::from(self.timeout_ms)),
            disable_after: Duration::from_millis(self.disable_after_ms),
            retention: self.retention(),
            in_flight_max: self.in_flight_max as usize,
            endpoint_in_flight_max: self.endpoint_in_flight_max as usize,
            guard: SsrfGuard { allow: self.allow_private.0.clone(), https_only: self.https_only },
            header_prefixes: self.header_prefixes.0.clone(),
            transport,
            vault: self.build_vault(),
            upstreams: None,
        }
    }
}

impl Setting for NoProxyRule {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let hosts = value.as_str().and_then(NoProxyRule::parse);
        if hosts.is_none() {
            errors.push(InvalidSetting(format!(
                "{path} must be one name like \"corp.example\", which includes those below it, an address or a range, \
                 without a port or a *, not {}",
                describe_value(&value)
            )));
        }
        hosts
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.to_string()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Toml });
    }
}

impl Setting for Cidr {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let one = |text: &str| text.parse::<IpAddr>().ok().map(Cidr::from);
        let range = value.as_str().and_then(|text| text.parse::<Cidr>().ok().or_else(|| one(text)));
        if range.is_none() {
            let found = describe_value(&value);
            errors.push(InvalidSetting(format!(
                "{path} must be an address, or a range like \"10.1.0.0/16\", not {found}"
            )));
        }
        range
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.to_string()))
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        declared.push(SettingDeclaration { name: path.to_owned(), notation: Notation::Toml });
    }
}
