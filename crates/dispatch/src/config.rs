//! The configuration of the dispatchers.

use std::{sync::Arc, time::Duration};

use crate::{
    bounds::HEALTHY_CONCURRENCY_MAX, guard::SsrfGuard, transport::TransportConfig, upstreams::InboxForwarder,
    vault::Vault,
};

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Debug, Clone)]
pub struct DispatchConfig {
    /// The delays between attempts. A delivery is exhausted if the attempt after the last delay fails.
    pub schedule: Vec<Duration>,
    /// The time limit of one attempt: name resolution, connection, TLS, head and body.
    pub timeout: Duration,
    /// An endpoint is disabled once its deliveries have been ending as exhausted for this long, with no success in
    /// between.
    pub disable_after: Duration,
    /// How long messages to operational endpoints are kept.
    pub retention: Duration,
    /// The most concurrent attempts on this node. Failing endpoints together get at most half of them, and so does any
    /// one application.
    pub in_flight_max: usize,
    /// The most concurrent attempts to one endpoint.
    pub endpoint_in_flight_max: usize,
    pub guard: SsrfGuard,
    /// For each prefix, deliveries carry the headers `PREFIX-id`, `PREFIX-timestamp` and `PREFIX-signature`.
    pub header_prefixes: Vec<String>,
    pub transport: TransportConfig,
    /// Decrypts the confidential parts of endpoints.
    pub vault: Vault,
    /// Forwards inbox events to the upstreams of gates. If it is `None`, every attempt for an inbox event fails.
    pub upstreams: Option<Arc<dyn InboxForwarder>>,
}

impl Default for DispatchConfig {
    fn default() -> DispatchConfig {
        let minutes = |count: u32| Duration::from_secs(60) * count;
        DispatchConfig {
            schedule: vec![
                Duration::from_secs(5),
                minutes(5),
                minutes(30),
                2 * HOUR,
                5 * HOUR,
                10 * HOUR,
                14 * HOUR,
                20 * HOUR,
                24 * HOUR,
            ],
            timeout: Duration::from_secs(30),
            disable_after: 5 * DAY,
            retention: 90 * DAY,
            in_flight_max: 1_024,
            endpoint_in_flight_max: HEALTHY_CONCURRENCY_MAX,
            guard: SsrfGuard::default(),
            header_prefixes: ["webhook", "svix"].map(str::to_owned).into(),
            transport: TransportConfig::default(),
            vault: Vault::default(),
            upstreams: None,
        }
    }
}
