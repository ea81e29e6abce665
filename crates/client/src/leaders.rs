//! A cache of which node leads which keys, learned from response headers. Calling the leader directly saves a
//! forwarding hop.

use std::collections::HashMap;

use reqwest::header::HeaderMap;

/// The most cached routing keys. When the cache is full, it is cleared.
const CACHED_KEYS_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct LeaderCache {
    /// The index of the node that responded last.
    last: usize,
    /// The index of each node in the client's list of URLs, by its node id.
    indexes: HashMap<String, usize>,
    /// The node id of the leader for each routing key.
    known: HashMap<String, String>,
}

impl LeaderCache {
    /// Returns the index of the node to call first. `nodes` is the number of URLs.
    pub(crate) fn preferred_node(&self, routing_key: &str, nodes: usize) -> usize {
        let Some(leader) = self.known.get(routing_key) else { return self.last };
        // If the leader's index is unknown, it must be one of the nodes that haven't responded yet.
        let is_new = |index: &usize| !self.indexes.values().any(|known| known == index);
        self.indexes.get(leader).copied().or_else(|| (0..nodes).find(is_new)).unwrap_or(self.last)
    }

    pub(crate) fn update_from_headers(&mut self, routing_key: &str, index: usize, headers: &HeaderMap) {
        self.last = index;
        let number = |name| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let Some(own) = number("onceward-node") else { return };
        self.indexes.insert(own.clone(), index);
        if routing_key.is_empty() {
            return;
        }
        if self.known.len() >= CACHED_KEYS_MAX {
            self.known.clear();
        }
        self.known.insert(routing_key.to_owned(), number("onceward-leader").unwrap_or(own));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response_headers(node: &str, leader: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("onceward-node", node.parse().unwrap());
        if let Some(leader) = leader {
            headers.insert("onceward-leader", leader.parse().unwrap());
        }
        headers
    }

    #[test]
    fn leader_is_discovered_from_headers_and_then_called_first() {
        let mut leaders = LeaderCache::default();
        assert_eq!(leaders.preferred_node("a", 3), 0);
        leaders.update_from_headers("a", 0, &response_headers("7", Some("9")));
        assert_eq!(leaders.preferred_node("a", 3), 1, "9 is another node");
        leaders.update_from_headers("a", 1, &response_headers("8", Some("9")));
        assert_eq!(leaders.preferred_node("a", 3), 2);
        leaders.update_from_headers("a", 2, &response_headers("9", None));
        leaders.update_from_headers("b", 0, &response_headers("7", None));
        assert_eq!(
            (leaders.preferred_node("a", 3), leaders.preferred_node("b", 3), leaders.preferred_node("c", 3)),
            (2, 0, 0)
        );
    }

    #[test]
    fn single_load_balancer_url_is_used_whichever_node_leads() {
        let mut leaders = LeaderCache::default();
        leaders.update_from_headers("a", 0, &response_headers("7", Some("9")));
        assert_eq!(leaders.preferred_node("a", 1), 0);
    }
}
