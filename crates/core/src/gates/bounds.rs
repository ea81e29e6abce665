//! The limits of gates, with the reason for each number.

/// The gates of a cluster. Every node has all of them in memory.
pub const GATES_MAX: u64 = 100;
/// The domains of Envoy's rate limit service. Every node has all of them in memory, too.
pub const DOMAINS_MAX: u64 = 100;
/// The name of a domain. The keys of its buckets begin with it.
pub const DOMAIN_BYTES_MAX: usize = 128;

/// An encoded specification, or the text of a domain.
pub const SPEC_BYTES_MAX: usize = 256 * 1024;
/// The servers of an upstream. A request may try all of them.
pub const UPSTREAMS_MAX: usize = 32;
/// The hosts of a gate.
pub const HOSTS_MAX: usize = 100;
/// A name in the DNS.
pub const HOST_BYTES_MAX: usize = 253;
/// Routes are tried in order for every request.
pub const ROUTES_MAX: usize = 200;
/// The limits of a route. One check decides all of them.
pub const LIMITS_MAX: usize = crate::limits::bounds::CHECKS_MAX;
/// The statuses that a limit counts. HTTP has about sixty.
pub const COUNTS_MAX: usize = 64;
/// The methods that a route names. HTTP has nine, and WebDAV a few more.
pub const METHODS_MAX: usize = 32;
/// The types of events that a route may publish.
pub const EVENTS_MAX: usize = 100;
/// The routes of a gate that receive webhooks.
pub const INBOXES_MAX: usize = 50;
/// The secrets of such a route. A request is verified with each of them.
pub const SECRETS_MAX: usize = 8;
/// The removed secrets that a route remembers with a successor, and those without. Each secret can be rotated twice.
pub const RETIRED_MAX: usize = 2 * SECRETS_MAX;
/// The events of such a route that the upstream gets at once. A dispatcher gives no endpoint more.
pub const CONCURRENCY_MAX: u32 = 32;
/// The text of a pattern. Longer paths don't occur.
pub const PATTERN_BYTES_MAX: usize = 1_024;
/// The text of a key template.
pub const TEMPLATE_BYTES_MAX: usize = 512;
/// The name of the header that has the idempotency key.
pub const KEY_HEADER_BYTES_MAX: usize = 128;

/// How long the API may take for a request with a key.
pub const CALL_MS_MIN: u64 = 100;
pub const CALL_MS_MAX: u64 = 600_000;
pub const CALL_MS_DEFAULT: u64 = 30_000;

/// The longest timeout of a route. Reports and long polls take minutes.
pub const SILENCE_MS_MAX: u64 = 3_600_000;
/// How long an upstream may be silent after a request without a key. Proxies wait as long.
pub const RESPONSE_MS_DEFAULT: u64 = 60_000;
/// How long connecting to an upstream may take. It is on the same network.
pub const CONNECT_MS_DEFAULT: u64 = 5_000;

/// How long the answer of `identify` counts. A revoked key works for that long.
pub const IDENTITY_MS_MIN: u64 = 100;
pub const IDENTITY_MS_MAX: u64 = 3_600_000;
pub const IDENTITY_MS_DEFAULT: u64 = 60_000;
/// How much longer it counts while `identify` is down.
pub const OUTAGE_MS_MAX: u64 = 86_400_000;
pub const OUTAGE_MS_DEFAULT: u64 = 3_600_000;
/// The parts of a request that an estimate reads. Each reads the body anew.
pub const ESTIMATE_PARTS_MAX: usize = 4;
