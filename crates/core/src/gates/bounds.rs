//! The limits of gates, with the reason for each number.

/// The maximum number of gates in a cluster. Every node has all of them in memory.
pub const GATES_MAX: u64 = 100;
/// The maximum number of domains of Envoy's rate limit service. Every node has all of them in memory.
pub const DOMAINS_MAX: u64 = 100;
/// The maximum length of an Envoy domain's name. The keys of its buckets begin with the name.
pub const DOMAIN_BYTES_MAX: usize = 128;

/// The maximum size of an encoded gate specification, or of the text of an Envoy domain.
pub const SPEC_BYTES_MAX: usize = 256 * 1024;
/// The maximum number of servers of an upstream. A request may try all of them.
pub const UPSTREAMS_MAX: usize = 32;
/// The maximum number of hosts of a gate.
pub const HOSTS_MAX: usize = 100;
/// The maximum length of a host, which is that of a DNS name.
pub const HOST_BYTES_MAX: usize = 253;
/// The maximum number of routes of a gate. They are tried in order for every request.
pub const ROUTES_MAX: usize = 200;
/// The maximum number of limits of a route. One check decides all of them.
pub const LIMITS_MAX: usize = crate::limits::bounds::CHECKS_MAX;
/// The maximum number of statuses in a limit's `counts` or `resets`. HTTP has about sixty.
pub const COUNTS_MAX: usize = 64;
/// The maximum number of methods of a route. HTTP has nine, and WebDAV a few more.
pub const METHODS_MAX: usize = 32;
/// The maximum number of event types that a route may publish.
pub const EVENTS_MAX: usize = 100;
/// The maximum number of a gate's routes that receive webhooks.
pub const INBOXES_MAX: usize = 50;
/// The maximum number of secrets of a route that receives webhooks. A request is verified with each of them.
pub const SECRETS_MAX: usize = 8;
/// The maximum number of removed secrets whose successors a route remembers. It allows two rotations of each secret.
pub const RETIRED_SECRETS_MAX: usize = 2 * SECRETS_MAX;
/// The maximum number of an inbox's events that the upstream gets at once. The dispatcher sends no endpoint more than
/// this.
pub const CONCURRENCY_MAX: u32 = 32;
/// The maximum length of a path pattern. Longer paths don't occur in practice.
pub const PATTERN_BYTES_MAX: usize = 1_024;
/// The maximum length of a key template.
pub const TEMPLATE_BYTES_MAX: usize = 512;
/// The maximum length of the name of the idempotency key header.
pub const KEY_HEADER_BYTES_MAX: usize = 128;

/// The bounds and the default of how long the upstream may take for a request with an idempotency key.
pub const CALL_MS_MIN: u64 = 100;
pub const CALL_MS_MAX: u64 = 600_000;
pub const CALL_MS_DEFAULT: u64 = 30_000;

/// The longest timeout of a route. Reports and long polls take minutes.
pub const ROUTE_TIMEOUT_MS_MAX: u64 = 3_600_000;
/// The default of how long an upstream may be silent after a request without an idempotency key. Other proxies wait as
/// long.
pub const RESPONSE_MS_DEFAULT: u64 = 60_000;
/// The default timeout for connecting to an upstream, which is expected to be on the same network.
pub const CONNECT_MS_DEFAULT: u64 = 5_000;

/// The bounds and the default of how long a response of `identify` is cached. A revoked API key works for that long.
pub const IDENTITY_MS_MIN: u64 = 100;
pub const IDENTITY_MS_MAX: u64 = 3_600_000;
pub const IDENTITY_MS_DEFAULT: u64 = 60_000;
/// The maximum and the default of how much longer a cached identity stays valid while `identify` is down.
pub const OUTAGE_MS_MAX: u64 = 86_400_000;
pub const OUTAGE_MS_DEFAULT: u64 = 3_600_000;
/// The maximum number of request parts that a cost estimate reads. Each part parses the body again.
pub const ESTIMATE_PARTS_MAX: usize = 4;
