//! Tests of Envoy's rate limit service over real connections. The limits are counted by a shard's state machine.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use onceward_gateway::envoy::{
    EnvoyService,
    domains::EnvoyDomains,
    proto::{
        Descriptor, RateLimitRequest, RateLimitResponse,
        descriptor::{Entry, Hits, Limit},
        health::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient},
        rate_limit_response::Code,
        rate_limit_service_client::RateLimitServiceClient,
    },
};
use onceward_http::Listener;
use onceward_settings::Settings;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, client::GrpcService};

use crate::support::{TestApi, api_with, with_tokens};

const WAIT_MAX: Duration = Duration::from_secs(20);

struct EnvoyTestServer {
    api: TestApi,
    domains: Arc<EnvoyDomains>,
    address: SocketAddr,
    stop: CancellationToken,
}

impl Drop for EnvoyTestServer {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl EnvoyTestServer {
    async fn start(mut settings: Settings) -> EnvoyTestServer {
        settings.envoy.listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        let listener = Listener::bind_envoy(&settings).await.unwrap().unwrap();
        let (api, domains) = (api_with(&settings), Arc::<EnvoyDomains>::default());
        let (address, stop) = (listener.address().unwrap(), CancellationToken::new());
        let limiter = EnvoyService::new(api.frontends.services.clone(), domains.clone(), false);
        limiter.serve(listener, stop.clone());
        EnvoyTestServer { api, domains, address, stop }
    }

    async fn with(text: &str) -> EnvoyTestServer {
        let service = EnvoyTestServer::start(Settings::default()).await;
        service.put("a", text, 201).await;
        service
    }

    async fn put(&self, domain: &str, text: &str, status: u16) -> String {
        let answer = self.api.call("PUT", &format!("/v1/envoy/domains/{domain}"), text.to_owned()).await;
        assert_eq!(answer.status, status, "{:?}", answer.body);
        String::from_utf8(answer.body.to_vec()).unwrap()
    }

    async fn connect(
        &self,
    ) -> impl GrpcService<tonic::body::Body, ResponseBody = hyper::body::Incoming, Error = hyper::Error> + Clone {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        tower::service_fn(move |request| sender.clone().send_request(request))
    }

    async fn ask(&self, request: Request<RateLimitRequest>) -> Result<RateLimitResponse, Status> {
        // Envoy sends the name of a cluster in its configuration as the authority.
        let mut client = RateLimitServiceClient::with_origin(self.connect().await, "http://ratelimit".parse().unwrap());
        client.should_rate_limit(request).await.map(tonic::Response::into_inner)
    }

    /// Returns whether the request may pass, and for each descriptor whether it is OK and its remaining limit.
    async fn statuses(&self, descriptors: Vec<Descriptor>) -> (bool, Vec<(bool, u32)>) {
        let answer = self.ask(Request::new(request(descriptors))).await.unwrap();
        let is_ok = |code: Code| code == Code::Ok;
        let statuses = answer.statuses.iter().map(|status| (is_ok(status.code()), status.limit_remaining));
        (is_ok(answer.overall_code()), statuses.collect())
    }
}

fn request(descriptors: Vec<Descriptor>) -> RateLimitRequest {
    RateLimitRequest { domain: "a".into(), descriptors, hits_addend: 0 }
}

fn descriptor(entries: &[(&str, &str)]) -> Descriptor {
    let entry = |&(key, value): &(&str, &str)| Entry { key: key.into(), value: value.into() };
    Descriptor { entries: entries.iter().map(entry).collect(), ..Descriptor::default() }
}

fn hits(key: &str, value: u64) -> Descriptor {
    Descriptor { hits_addend: Some(Hits { value }), ..descriptor(&[(key, "x")]) }
}

const LIMITS: &str = "
domain: a
descriptors:
- {key: five, rate_limit: {unit: day, requests_per_unit: 5}}
- {key: none, rate_limit: {unit: day, requests_per_unit: 0}}
- {key: free, rate_limit: {unlimited: true}}
- {key: shadow, shadow_mode: true, rate_limit: {unit: day, requests_per_unit: 1}}
- {key: quota1, quota_mode: true, rate_limit: {unit: day, requests_per_unit: 1}}
- {key: quota2, quota_mode: true, rate_limit: {unit: day, requests_per_unit: 2}}
- {key: named, rate_limit: {unit: day, requests_per_unit: 1, name: n}}
- {key: stronger, rate_limit: {unit: day, requests_per_unit: 9, replaces: [{name: n}]}}
";

#[tokio::test]
async fn descriptors_get_statuses_in_order_and_one_over_limit_denies_the_request() {
    let service = EnvoyTestServer::with(LIMITS).await;
    let ask = ["five", "other", "free"].map(|key| descriptor(&[(key, "x")])).to_vec();
    for left in (0..5).rev() {
        assert_eq!(service.statuses(ask.clone()).await, (true, vec![(true, left), (true, 0), (true, u32::MAX)]));
    }
    assert_eq!(service.statuses(ask.clone()).await, (false, vec![(false, 0), (true, 0), (true, u32::MAX)]));
    let answer = service.ask(Request::new(request(ask))).await.unwrap();
    let [header] = &answer.response_headers_to_add[..] else { panic!("{answer:?}") };
    assert_eq!(header.key, "retry-after");
    // The window is a day, and the wait may be up to a sixteenth longer.
    let wait: i64 = header.value.parse().unwrap();
    assert!((80_000..=91_800).contains(&wait), "{wait}");
    let status = &answer.statuses[0];
    let limit = status.current_limit.as_ref().unwrap();
    assert_eq!((limit.requests_per_unit, limit.unit), (5, 4));
    let reset = status.duration_until_reset.as_ref().unwrap();
    assert_eq!((reset.seconds, reset.nanos), (wait, 0));

    let answer = service.ask(Request::new(request(vec![descriptor(&[("none", "x")])]))).await.unwrap();
    assert_eq!(answer.overall_code(), Code::OverLimit);
    assert!(answer.response_headers_to_add.is_empty(), "waiting doesn't help");
}

#[tokio::test]
async fn shadow_limits_never_deny_quotas_deny_together_and_replaced_limits_are_ignored() {
    let service = EnvoyTestServer::with(LIMITS).await;
    let ask = |keys: &[&str]| keys.iter().map(|key| descriptor(&[(key, "x")])).collect::<Vec<_>>();
    for _ in 0..3 {
        assert_eq!(service.statuses(ask(&["shadow"])).await, (true, vec![(true, 0)]));
    }
    let quotas = ask(&["quota1", "quota2"]);
    assert_eq!(service.statuses(quotas.clone()).await, (true, vec![(true, 0), (true, 1)]));
    assert_eq!(service.statuses(quotas.clone()).await, (true, vec![(false, 0), (true, 0)]));
    assert_eq!(service.statuses(quotas).await, (false, vec![(false, 0), (false, 0)]));
    assert_eq!(service.statuses(ask(&["named", "stronger"])).await, (true, vec![(true, 0), (true, 8)]));
    assert_eq!(service.statuses(ask(&["named"])).await, (true, vec![(true, 0)]));
    assert!(!service.statuses(ask(&["named"])).await.0);
    assert_eq!(service.statuses(ask(&["named", "stronger"])).await, (true, vec![(true, 0), (true, 7)]));
}

#[tokio::test]
async fn hits_over_the_limit_exhaust_it_and_negative_hits_refund() {
    let service = EnvoyTestServer::with(LIMITS).await;
    let one = |descriptor| service.statuses(vec![descriptor]);
    assert_eq!(one(hits("five", 0)).await.1, [(true, 5)], "a question takes nothing");
    assert_eq!(one(hits("five", 3)).await.1, [(true, 2)]);
    assert_eq!(one(hits("five", 4)).await.1, [(false, 0)]);
    assert_eq!(one(hits("five", 0)).await.1, [(false, 0)]);
    let back = Descriptor { is_negative_hits: true, ..hits("five", 2) };
    assert_eq!(one(back).await.1, [(true, 2)]);
    assert_eq!(one(hits("five", 2)).await.1, [(true, 0)]);
    // A number of hits above the limit.
    let other = Descriptor { entries: descriptor(&[("five", "y")]).entries, ..hits("five", 1 << 40) };
    assert_eq!(one(other.clone()).await.1, [(false, 0)]);
    assert_eq!(one(Descriptor { hits_addend: None, ..other }).await.1, [(false, 0)]);
    // The request's `hits_addend` applies to all descriptors without their own.
    let request = RateLimitRequest { hits_addend: 5, ..request(vec![descriptor(&[("five", "z")]), hits("free", 1)]) };
    assert_eq!(service.ask(Request::new(request)).await.unwrap().statuses[0].limit_remaining, 0);
}

#[tokio::test]
async fn descriptor_can_override_the_configured_limit() {
    let service = EnvoyTestServer::with(LIMITS).await;
    let with = |requests_per_unit, unit| Descriptor {
        limit: Some(Limit { requests_per_unit, unit }),
        ..descriptor(&[("five", "x"), ("more", "y")])
    };
    assert_eq!(service.statuses(vec![with(2, 3)]).await.1, [(true, 1)]);
    assert_eq!(service.statuses(vec![with(7, 7)]).await.1, [(true, 6)]);
    // With an invalid unit, the configured limit applies.
    for (unit, left) in [(0, 4), (8, 3), (-1, 2)] {
        let wrong = Descriptor { entries: descriptor(&[("five", "x")]).entries, ..with(2, unit) };
        assert_eq!(service.statuses(vec![wrong]).await.1, [(true, left)]);
    }
    // Both this limit and these hits exceed the capacity of the fastest possible policy.
    let beyond = Descriptor { hits_addend: Some(Hits { value: u64::MAX }), ..with(u32::MAX, 1) };
    assert!(!service.statuses(vec![beyond]).await.0);
}

#[tokio::test]
async fn limit_changes_apply_at_once_and_invalid_config_is_rejected_with_its_line() {
    let service =
        EnvoyTestServer::with("domain: a\ndescriptors: [{key: k, rate_limit: {unit: day, requests_per_unit: 5}}]")
            .await;
    let ask = || service.statuses(vec![descriptor(&[("k", "x")])]);
    assert_eq!(ask().await.1, [(true, 4)]);
    let refused = service.put("a", "domain: a\ndescriptors:\n- key: k\n  valeu: 3", 400).await;
    assert!(refused.contains("valeu") && refused.contains("line 4, column 3"), "{refused}");
    assert!(service.put("b", "domain: a", 400).await.contains("that of the path"));
    assert_eq!(ask().await.1, [(true, 3)]);
    let seven = "domain: a # with a comment\ndescriptors: [{key: k, rate_limit: {unit: day, requests_per_unit: 7}}]";
    service.put("a", seven, 200).await;
    assert_eq!(ask().await.1, [(true, 6)]);

    let get = |path: &'static str| service.api.call("GET", path, "");
    let stored = get("/v1/envoy/domains/a").await;
    assert_eq!((stored.status, stored.body.as_ref()), (200, seven.as_bytes()));
    assert_eq!(get("/v1/envoy/domains").await.json()["domains"], serde_json::json!(["a"]));
    assert_eq!(service.api.call("DELETE", "/v1/envoy/domains/a", "").await.status, 204);
    service.api.call("DELETE", "/v1/envoy/domains/a", "").await.assert_problem(404, "not_found");
    get("/v1/envoy/domains/a").await.assert_problem(404, "not_found");
}

#[tokio::test]
async fn config_files_take_precedence_are_reloaded_and_an_invalid_update_is_ignored() {
    let service = EnvoyTestServer::with(LIMITS).await;
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    let limit = |requests: u32| {
        format!("domain: a\ndescriptors: [{{key: five, rate_limit: {{unit: day, requests_per_unit: {requests}}}}}]")
    };
    write("a.yaml", "domain: [");
    let error = service.domains.watch_files(dir.path().to_owned(), false).unwrap_err();
    assert!(error.contains("envoy.config: ") && error.contains("a.yaml: ") && error.contains("line 1"), "{error}");
    write("a.yaml", &limit(20));
    write(".hidden.yaml", "domain: [");
    write("notes.txt", "domain: [");
    service.domains.watch_files(dir.path().to_owned(), false).unwrap();
    let ask = async || service.statuses(vec![descriptor(&[("five", "x")])]).await.1[0].1;
    assert_eq!(ask().await, 19);
    // There is no signal that the invalid file was read, so write a valid one after it.
    write("b.yaml", &limit(1));
    sleep(Duration::from_millis(1_500)).await;
    assert_eq!(ask().await, 18);
    std::fs::remove_file(dir.path().join("b.yaml")).unwrap();
    write("a.yaml", &limit(1_000));
    timeout(WAIT_MAX, async {
        while ask().await < 900 {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("the new limit");
}

#[tokio::test]
async fn deadline_is_shorter_than_envoys_grpc_timeout() {
    let service = EnvoyTestServer::with(LIMITS).await;
    for (timeout, wait_max) in
        [("20m", 0..=15), ("4m", 0..=2), ("1S", 16..=995), ("99999999H", 996..=1_995), ("x", 996..=1_995)]
    {
        let mut request = Request::new(request(vec![descriptor(&[("five", timeout)])]));
        request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
        service.ask(request).await.unwrap();
        let waited = service.api.fake.time_left_ms();
        assert!(wait_max.contains(&waited), "{timeout}: {waited}");
    }
    let mut one_try = Request::new(request(vec![descriptor(&[("five", "try")])]));
    one_try.metadata_mut().insert("grpc-timeout", "1S".parse().unwrap());
    one_try.metadata_mut().insert("x-envoy-expected-rq-timeout-ms", "250".parse().unwrap());
    service.ask(one_try).await.unwrap();
    assert!(service.api.fake.time_left_ms() <= 245);
}

#[tokio::test]
async fn calls_need_the_permission_and_a_bound_token_is_limited_to_its_account() {
    let service = EnvoyTestServer::start(with_tokens()).await;
    for domain in ["a", "acme"] {
        let text = LIMITS.replace("domain: a", &format!("domain: {domain}"));
        let stored =
            crate::support::call_as(&service.api, "admin", "PUT", &format!("/v1/envoy/domains/{domain}"), &text).await;
        assert_eq!(stored.status, 201);
    }
    let ask = async |token: &str, domain: &str| {
        let mut request =
            Request::new(RateLimitRequest { domain: domain.into(), ..request(vec![descriptor(&[("five", "x")])]) });
        if !token.is_empty() {
            request.metadata_mut().insert("authorization", format!("Bearer {token}-secret").parse().unwrap());
        }
        service.ask(request).await.map_or_else(|status| status.code(), |_| tonic::Code::Ok)
    };
    assert_eq!(ask("", "a").await, tonic::Code::Unauthenticated);
    assert_eq!(ask("wrong", "a").await, tonic::Code::Unauthenticated);
    assert_eq!(ask("metrics", "a").await, tonic::Code::PermissionDenied);
    assert_eq!(ask("service", "a").await, tonic::Code::Ok);
    assert_eq!(ask("acme", "a").await, tonic::Code::PermissionDenied);
    assert_eq!(ask("acme", "acme").await, tonic::Code::Ok);

    let mut health = HealthClient::with_origin(service.connect().await, "http://ratelimit".parse().unwrap());
    let mut status = async || health.check(HealthCheckRequest::default()).await.unwrap().into_inner().status();
    assert_eq!(status().await, ServingStatus::Serving);
    service.api.frontends.frontend.stopping.cancel();
    assert_eq!(status().await, ServingStatus::NotServing);
}

#[tokio::test]
async fn invalid_requests_are_rejected_without_closing_the_connection() {
    let service = EnvoyTestServer::with(LIMITS).await;
    let long = descriptor(&[("five", &"x".repeat(70_000))]);
    let no_domain = RateLimitRequest { domain: String::new(), ..request(vec![long.clone()]) };
    for request in [request(Vec::new()), no_domain] {
        assert_eq!(service.ask(Request::new(request)).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    }
    for too_large in [vec![descriptor(&[("free", "x")]); 1_025], vec![descriptor(&[("free", &"x".repeat(4 << 20))])]] {
        assert_eq!(service.statuses(too_large).await, (false, Vec::new()));
    }
    assert_eq!(service.statuses(vec![long, descriptor(&[])]).await, (true, vec![(true, 4), (true, 0)]));
    let unknown = RateLimitRequest { domain: "b".into(), ..request(vec![descriptor(&[("five", "x")])]) };
    assert_eq!(service.ask(Request::new(unknown)).await.unwrap().overall_code(), Code::Ok);
}
