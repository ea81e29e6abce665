//! Budgets the file descriptors of the process. Storage gets its share first, because a node exits if it can't open a
//! file. Clients, gates and deliveries share the rest, and their limits are lowered until they fit.

use onceward_dispatch::bounds::{CREATE_LOOKUPS_MAX, IDLE_MAX, LOOKUPS_MAX};
use onceward_http::listener::max_overflow_connections;
use onceward_settings::Settings;
use onceward_storage::limits::OPEN_FILES_MAX;
use onceward_transport::{TrafficClass, limits::UNAUTHENTICATED_MAX};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

/// The descriptors reserved for write-ahead logs, new table files, snapshots, settings, the runtime and the listening
/// sockets.
const OTHER_FILES: u64 = 64;
/// The lowest limit on open table files that RocksDB accepts.
const TABLE_FILES_MIN: u32 = 20;
/// The maximum number of otherwise unused descriptors that storage gets, because each open file takes a few kilobytes
/// of memory.
const SPARE_TABLE_FILES_MAX: u64 = 8_000;
/// The lowest value to which `webhooks.in_flight_max` and the number of idle connections to receivers are lowered.
const ATTEMPTS_MIN: u32 = 16;

/// Limits on connections and open files that together fit into the process's file descriptor limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    pub table_files: u32,
    /// The connection limit of each listener.
    pub connections: u32,
    pub gate_calls: u32,
    pub attempts: u32,
    pub idle_to_receivers: u32,
}

impl DescriptorBudget {
    /// Raises the soft limit on open files as far as the system allows, and lowers the settings that don't fit into it.
    pub fn raise_limit_and_fit_settings(settings: &mut Settings) -> DescriptorBudget {
        let limit = getrlimit(Resource::Nofile);
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
            warn!(%error, "cannot raise the limit of open files");
        }
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let (wanted, budget) =
            (DescriptorBudget::from_settings(settings), DescriptorBudget::scaled_to_fit(limit, settings));
        if budget != wanted {
            warn!(
                limit,
                needed = wanted.max_descriptors(settings),
                http.max_connections = budget.connections,
                webhooks.in_flight_max = budget.attempts,
                gates.max_open_calls = budget.gate_calls,
                "the limit of open files is too low for the settings, so these are lowered"
            );
        }
        settings.http.max_connections = budget.connections;
        settings.gates.max_open_calls = budget.gate_calls;
        settings.webhooks.in_flight_max = budget.attempts;
        // Give storage the unused descriptors too, because a scan of a shard reads from all blob files in turn.
        let unused = limit.saturating_sub(budget.max_descriptors(settings)).min(SPARE_TABLE_FILES_MAX);
        DescriptorBudget { table_files: budget.table_files + unused as u32, ..budget }
    }

    fn from_settings(settings: &Settings) -> DescriptorBudget {
        DescriptorBudget {
            table_files: OPEN_FILES_MAX,
            connections: settings.http.max_connections,
            gate_calls: settings.gates.max_open_calls,
            attempts: settings.webhooks.in_flight_max,
            idle_to_receivers: IDLE_MAX as u32,
        }
    }

    /// Lowers all limits by the same factor until they fit into `limit`. If even the minimums don't fit, it returns
    /// those.
    fn scaled_to_fit(limit: u64, settings: &Settings) -> DescriptorBudget {
        const STEPS: u64 = 4_096;
        let wanted = DescriptorBudget::from_settings(settings);
        let table_files = u32::try_from(limit / 8).unwrap_or(u32::MAX).clamp(TABLE_FILES_MIN, wanted.table_files);
        let scaled = |step: u64| {
            let part = |all: u32, min: u32| ((u64::from(all) * step / STEPS) as u32).max(min);
            DescriptorBudget {
                table_files,
                connections: part(wanted.connections, wanted.connections.min(ATTEMPTS_MIN)),
                gate_calls: part(wanted.gate_calls, 1),
                attempts: part(wanted.attempts, ATTEMPTS_MIN),
                idle_to_receivers: part(wanted.idle_to_receivers, ATTEMPTS_MIN),
            }
        };
        (0..=STEPS)
            .rev()
            .map(scaled)
            .find(|budget| budget.max_descriptors(settings) <= limit)
            .unwrap_or_else(|| scaled(0))
    }

    /// Returns the maximum number of descriptors that a node needs with this budget.
    fn max_descriptors(&self, settings: &Settings) -> u64 {
        let has_gates = u64::from(settings.gates.listen.is_some());
        let listeners = 1 + has_gates + u64::from(settings.envoy.listen.is_some());
        let clients = listeners * u64::from(self.connections + max_overflow_connections(self.connections));
        // Each client of a gate may have a connection to the upstream, and as many connections may be idle. Up to
        // `gate_calls` calls with idempotency keys outlive their clients, and so do as many with leases.
        let upstreams = has_gates * u64::from(2 * (self.connections + self.gate_calls));
        let receivers = u64::from(self.attempts + self.idle_to_receivers) + (LOOKUPS_MAX + CREATE_LOOKUPS_MAX) as u64;
        let peers = 2 * TrafficClass::ALL.len() * (settings.nodes().len() - 1) + UNAUTHENTICATED_MAX;
        u64::from(self.table_files) + OTHER_FILES + peers as u64 + clients + upstreams + receivers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_lowered_only_as_far_as_the_open_file_limit_requires() {
        let mut settings = Settings::default();
        for gates in [None, Some(([127, 0, 0, 1], 8_000).into())] {
            settings.gates.listen = gates;
            let wanted = DescriptorBudget::from_settings(&settings);
            assert_eq!(DescriptorBudget::scaled_to_fit(u64::MAX, &settings), wanted);
            assert_eq!(DescriptorBudget::scaled_to_fit(wanted.max_descriptors(&settings), &settings), wanted);
            for limit in [600, 1_024, 4_096] {
                let needed = DescriptorBudget::scaled_to_fit(limit, &settings).max_descriptors(&settings);
                assert!((limit * 9 / 10..=limit).contains(&needed), "{needed} of {limit}");
            }
        }
    }
}
