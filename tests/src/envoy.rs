//! The configuration of an Envoy between clients and an upstream, which calls the nodes as its rate-limit service.

use serde_json::{Value, json};

const TYPES: &str = "type.googleapis.com/envoy.extensions";

/// Returns a route to the upstream. `limits` are Envoy's rate limits for it, in `domain`.
pub fn route(path: &str, domain: &str, limits: Vec<Value>) -> Value {
    json!({
        "match": {"path": path},
        "route": {"cluster": "api"},
        "typed_per_filter_config": {"envoy.filters.http.ratelimit": {
            "@type": format!("{TYPES}.filters.http.ratelimit.v3.RateLimitPerRoute"),
            "domain": domain,
            "rate_limits": limits,
        }},
    })
}

/// Returns Envoy's configuration as JSON. Unhealthy nodes are not called. A request for which no node responds gets
/// 500.
pub fn settings(port: u16, api: u16, nodes: &[u16], routes: Vec<Value>) -> String {
    let mut limits = cluster("onceward", nodes);
    limits["typed_extension_protocol_options"] = json!({"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
        "@type": format!("{TYPES}.upstreams.http.v3.HttpProtocolOptions"),
        "explicit_http_config": {"http2_protocol_options": {}},
    }});
    limits["health_checks"] = json!([{
        "timeout": "1s", "interval": "0.2s", "no_traffic_interval": "0.2s", "unhealthy_threshold": 1,
        "healthy_threshold": 1, "grpc_health_check": {},
    }]);
    let filters = json!([
        {"name": "envoy.filters.http.ratelimit", "typed_config": {
            "@type": format!("{TYPES}.filters.http.ratelimit.v3.RateLimit"),
            "domain": "none", "failure_mode_deny": true, "timeout": "2s",
            "rate_limit_service": {
                "transport_api_version": "V3", "grpc_service": {"envoy_grpc": {"cluster_name": "onceward"}},
            },
        }},
        {"name": "envoy.filters.http.router", "typed_config": {"@type": format!("{TYPES}.filters.http.router.v3.Router")}},
    ]);
    let manager = json!({
        "@type": format!("{TYPES}.filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": "web", "http_filters": filters,
        "route_config": {"virtual_hosts": [{"name": "api", "domains": ["*"], "routes": routes}]},
    });
    let chain =
        json!({"filters": [{"name": "envoy.filters.network.http_connection_manager", "typed_config": manager}]});
    let settings = json!({"static_resources": {
        "listeners": [{"address": address(port), "filter_chains": [chain]}],
        "clusters": [cluster("api", &[api]), limits],
    }});
    settings.to_string()
}

fn cluster(name: &str, ports: &[u16]) -> Value {
    let endpoint = |port: &u16| json!({"endpoint": {"address": address(*port)}});
    let endpoints: Vec<Value> = ports.iter().map(endpoint).collect();
    json!({"name": name, "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]}})
}

fn address(port: u16) -> Value {
    json!({"socket_address": {"address": "127.0.0.1", "port_value": port}})
}
