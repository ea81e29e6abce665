//! Fair sharing of the node's concurrent attempts among a shard's applications, and among the endpoints of each
//! application.
//!
//! An application may hold as many attempts as it leaves free for others, plus a few for those of its endpoints that
//! have none in flight. So an application with a hundred slow endpoints starves neither other applications nor its own
//! other endpoints. An endpoint that has to wait is checked again when an attempt of its application ends.

use std::collections::{HashMap, VecDeque};

use onceward_core::{
    fair::is_within_fair_share,
    webhooks::{AppId, EndpointKey},
};

use crate::{
    bounds::ENDPOINT_SHARE_DIVISOR,
    permits::{AttemptPermits, EndpointHealth, InFlight},
};

/// How many held-back endpoints resume when an attempt ends. It is more than one, because a large payload frees
/// capacity for several small ones.
const RELEASED_AT_ONCE: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct AppShares(HashMap<AppId, AppShare>);

#[derive(Debug, Default)]
struct AppShare {
    /// For each [`EndpointHealth`], the application's attempts in flight to endpoints of that class or a worse one.
    /// Permits are counted in the same way.
    attempts: [usize; EndpointHealth::ALL.len()],
    payload_bytes: usize,
    /// The endpoints that wait for a share, in arrival order and without duplicates.
    held_back: VecDeque<EndpointKey>,
}

impl AppShares {
    /// Returns whether an endpoint that has `own` in flight may start another attempt with a payload of
    /// `payload_bytes`. The caller already holds the attempt's permit.
    pub(crate) fn may_start(
        &self,
        app: AppId,
        health: EndpointHealth,
        own: InFlight,
        payload_bytes: usize,
        permits: &AttemptPermits,
    ) -> bool {
        let Some(share) = self.0.get(&app) else { return true };
        let has_attempt = EndpointHealth::ALL[..=health as usize].iter().all(|kind| {
            let left = permits.available(*kind).attempts;
            is_within_share(share.attempts[*kind as usize], own.attempts, 1, left)
        });
        let left = permits.available(health).payload_bytes.saturating_sub(payload_bytes);
        has_attempt && is_within_share(share.payload_bytes, own.payload_bytes, payload_bytes, left)
    }

    pub(crate) fn start_attempt(&mut self, app: AppId, health: EndpointHealth, payload_bytes: usize) {
        let share = self.0.entry(app).or_default();
        share.attempts[..=health as usize].iter_mut().for_each(|attempts| *attempts += 1);
        share.payload_bytes += payload_bytes;
    }

    pub(crate) fn end_attempt(&mut self, app: AppId, health: EndpointHealth, payload_bytes: usize) {
        let Some(share) = self.0.get_mut(&app) else { return };
        share.attempts[..=health as usize].iter_mut().for_each(|attempts| *attempts = attempts.saturating_sub(1));
        share.payload_bytes = share.payload_bytes.saturating_sub(payload_bytes);
    }

    /// Queues the endpoint until an attempt of its application has ended.
    pub(crate) fn hold_back(&mut self, endpoint: EndpointKey) {
        let held_back = &mut self.0.entry(endpoint.app).or_default().held_back;
        if !held_back.contains(&endpoint) {
            held_back.push_back(endpoint);
        }
    }

    /// Returns the held-back endpoints that may try again after an attempt has ended. That is normally only a few. If
    /// the application has no attempt left in flight, it is all of them, because nothing else would release them.
    pub(crate) fn release_held_back(&mut self, app: AppId) -> Vec<EndpointKey> {
        let Some(share) = self.0.get_mut(&app) else { return Vec::new() };
        if share.attempts[0] == 0 {
            return self.0.remove(&app).map_or_else(Vec::new, |share| share.held_back.into());
        }
        share.held_back.drain(..share.held_back.len().min(RELEASED_AT_ONCE)).collect()
    }

    pub(crate) fn forget_held_back(&mut self) {
        self.0.values_mut().for_each(|share| share.held_back.clear());
    }
}

/// Returns whether an application and its endpoint stay within their fair shares if they take `more`, leaving `left`
/// free on the node.
fn is_within_share(of_app: usize, of_endpoint: usize, more: usize, left: usize) -> bool {
    let part = left / ENDPOINT_SHARE_DIVISOR;
    let to_app = if of_endpoint == 0 { left + part } else { left };
    is_within_fair_share(of_app, more, to_app) && is_within_fair_share(of_endpoint, more, part)
}

#[cfg(test)]
mod tests {
    use onceward_core::webhooks::EndpointId;

    use super::*;
    use crate::bounds::PAYLOAD_BYTES_MAX;

    const LARGE: usize = 256 << 10;

    fn app(number: u32) -> AppId {
        AppId::parse(&format!("app_{number:027}")).unwrap()
    }

    /// Starts attempts to this many endpoints in turn, until none may start another one. Returns how many each has.
    fn fill(
        shares: &mut AppShares,
        permits: &AttemptPermits,
        app: AppId,
        endpoints: usize,
        bytes: usize,
    ) -> Vec<usize> {
        let mut own = vec![InFlight::default(); endpoints];
        loop {
            let before = own.iter().map(|own| own.attempts).sum::<usize>();
            for own in &mut own {
                let Some(permit) = permits.try_acquire(EndpointHealth::Healthy) else { break };
                if shares.may_start(app, EndpointHealth::Healthy, *own, bytes, permits) {
                    shares.start_attempt(app, EndpointHealth::Healthy, bytes);
                    *own = InFlight { attempts: own.attempts + 1, payload_bytes: own.payload_bytes + bytes };
                    std::mem::forget((permit, permits.track_payload(bytes)));
                }
            }
            if own.iter().map(|own| own.attempts).sum::<usize>() == before {
                return own.iter().map(|own| own.attempts).collect();
            }
        }
    }

    #[test]
    fn app_with_many_slow_endpoints_takes_at_most_half_and_shares_it_among_them() {
        for (bytes, node_has) in [(100, 1_024), (LARGE, PAYLOAD_BYTES_MAX / LARGE)] {
            let (mut shares, permits) = (AppShares::default(), AttemptPermits::new(1_024));
            let hostile = fill(&mut shares, &permits, app(1), 99, bytes);
            let total: usize = hostile.iter().sum();
            assert!(total <= node_has / 2 && total >= 90, "{hostile:?}");
            assert!(hostile.iter().max() <= Some(&8), "{hostile:?}");
            let hundredth = shares.may_start(app(1), EndpointHealth::Healthy, InFlight::default(), bytes, &permits);
            assert!(hundredth, "those that are slow leave some to the rest of them");
            let next = fill(&mut shares, &permits, app(2), 1, bytes);
            assert!(next[0] >= node_has / 20, "{next:?} of {node_has}");
            assert!(fill(&mut shares, &permits, app(3), 50, bytes).iter().sum::<usize>() >= node_has / 10);
        }
    }

    #[test]
    fn idle_app_may_always_start_and_held_back_endpoints_resume_when_an_attempt_ends() {
        let (mut shares, permits) = (AppShares::default(), AttemptPermits::new(4));
        let _all = permits.track_payload(PAYLOAD_BYTES_MAX);
        let may_start = |shares: &AppShares| {
            shares.may_start(app(1), EndpointHealth::Failing, InFlight::default(), LARGE, &permits)
        };
        assert!(may_start(&shares));
        shares.start_attempt(app(1), EndpointHealth::Failing, LARGE);
        assert!(!may_start(&shares));
        let endpoint = EndpointKey { app: app(1), endpoint: EndpointId::parse(&format!("ep_{:027}", 1)).unwrap() };
        shares.hold_back(endpoint);
        shares.end_attempt(app(1), EndpointHealth::Failing, LARGE);
        assert_eq!(shares.release_held_back(app(1)), [endpoint]);
        assert!(may_start(&shares) && shares.0.is_empty());
    }
}
