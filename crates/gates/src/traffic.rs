//! Counts the responses of each route in the last hour, for the console.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    ops::AddAssign,
};

use axum::http::StatusCode;
use onceward_core::gates::{GateName, RouteSpec};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const SLOT_MS: u64 = 300_000;
const SLOTS: u64 = 12;

/// A hash that identifies a route on all nodes of the same build. It survives edits that keep the route's path and
/// methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteId(u64);

impl RouteId {
    pub fn new(gate: &GateName, route: &RouteSpec) -> RouteId {
        RouteId(BuildHasherDefault::<DefaultHasher>::new().hash_one((
            gate.as_str(),
            route.path.as_str(),
            &route.methods,
        )))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseCounts {
    pub all: u64,
    pub client_errors: u64,
    pub server_errors: u64,
}

impl AddAssign for ResponseCounts {
    fn add_assign(&mut self, other: ResponseCounts) {
        self.all += other.all;
        self.client_errors += other.client_errors;
        self.server_errors += other.server_errors;
    }
}

pub type CountsByRoute = BTreeMap<RouteId, ResponseCounts>;

/// Response counts per route in five-minute windows, keyed by the number of the window since the Unix epoch.
#[derive(Default)]
pub struct RouteTraffic(Mutex<BTreeMap<u64, CountsByRoute>>);

impl RouteTraffic {
    pub fn record(&self, route: RouteId, status: StatusCode, wall_ms: u64) {
        let (mut slots, now) = (self.0.lock(), wall_ms / SLOT_MS);
        if !slots.contains_key(&now) {
            slots.retain(|slot, _| slot.abs_diff(now) < SLOTS);
        }
        let (client_errors, server_errors) = (status.is_client_error().into(), status.is_server_error().into());
        *slots.entry(now).or_default().entry(route).or_default() +=
            ResponseCounts { all: 1, client_errors, server_errors };
    }

    pub fn last_hour(&self, wall_ms: u64) -> CountsByRoute {
        let (slots, now) = (self.0.lock(), wall_ms / SLOT_MS);
        sum(slots.range(now.saturating_sub(SLOTS - 1)..=now).map(|(_, routes)| routes))
    }
}

pub fn sum<'p>(parts: impl Iterator<Item = &'p CountsByRoute>) -> CountsByRoute {
    let mut sum = CountsByRoute::new();
    parts.flatten().for_each(|(route, counts)| *sum.entry(*route).or_default() += *counts);
    sum
}

#[test]
fn response_is_counted_for_one_hour() {
    let (traffic, route) = (RouteTraffic::default(), RouteId(1));
    for (status, minute) in [(500, 0), (200, 10), (429, 59), (502, 60)] {
        traffic.record(route, StatusCode::from_u16(status).unwrap(), minute * 60_000);
    }
    assert_eq!(traffic.last_hour(3_600_000)[&route], ResponseCounts { all: 3, client_errors: 1, server_errors: 1 });
    assert!(traffic.last_hour(7_200_000).is_empty());
}
