//! Tests of route edits that look alike, some of which are secret rotations and some route splits. In each, an event
//! for `/h/t` that was signed with `S` is waiting.

use futures::{StreamExt, stream};

use super::*;

/// A case: the successive writes of a gate, and the path and the secrets that the event is then delivered with. With
/// `None`, it keeps waiting, which only a forced write can cause.
///
/// A route is written as its path and its secrets. With `*` it has the inbox `kept`, and `S>N` names a successor.
type Case<'w> = (&'w [&'w str], Option<(&'static str, &'static str)>);

fn secret(letter: &str) -> String {
    format!("whsec_{letter}")
}

pub fn routes(text: &str) -> Value {
    let routes = text.split("; ").map(|text| {
        let (path, secrets) = text.split_once(' ').unwrap();
        // Two spellings in one gate would have the same default inbox.
        let inbox = if path.ends_with('*') { Some("kept") } else { path.ends_with('/').then_some("slash") };
        let pairs = secrets.split(',').filter_map(|it| it.split_once('>'));
        let successors = pairs.map(|(it, next)| json!({ "secret": secret(it), "successor": secret(next) }));
        let secrets = Vec::from_iter(secrets.split(['>', ',']).map(secret));
        let receive = json!({ "inbox": inbox, "secrets": secrets, "successors": Vec::from_iter(successors) });
        route(path.trim_end_matches('*'), receive)
    });
    routes.collect()
}

/// Returns the letters of the secrets that have signed a delivery.
fn letters(got: &Delivery) -> String {
    String::from_iter(('A'..='Z').filter(|letter| signed_at(got, &secret(&letter.to_string())).is_some()))
}

/// Resends the only event of a gate. Returns the path and the secrets with which `app` gets it, or `None` if no route
/// may sign it.
pub async fn next_delivery(api: &ApiClient, name: &str, app: &Receiver) -> Option<(String, String)> {
    let inboxes = read(api, &format!("/v1/gates/{name}/inboxes")).await;
    let inbox = inboxes["inboxes"].as_array().unwrap().iter().find(|inbox| inbox["stored"] == 1).unwrap();
    let [id, endpoint] = ["app_id", "endpoint_id"].map(|member| inbox[member].as_str().unwrap());
    let refusals = async || {
        read(api, &format!("/api/v1/app/{id}/attempt/msg/1"))
            .await
            .to_string()
            .matches("the event's path and its")
            .count()
    };
    // One attempt may have begun before the last write.
    let earlier = refusals().await + 1;
    until(&format!("the event of {name} is tried"), WAIT_MAX, async || {
        let _ = api.send("POST", &format!("/api/v1/app/{id}/msg/1/endpoint/{endpoint}/resend"), &[], Vec::new()).await;
        app.received() > 0 || refusals().await > earlier
    })
    .await;

    app.new_deliveries(&mut Default::default()).first().map(|got| (got.path.clone(), letters(got)))
}

async fn check(cluster: &Cluster, number: usize, (writes, expected): Case<'_>) {
    let (name, host) = (format!("case-{number}"), format!("case-{number}.test"));
    let (app, last_app) = (Receiver::start().await, Receiver::start().await);
    app.behave_by_default(Behaviour::Answer(500));
    let mut was_forced = false;
    for (at, write) in writes.iter().enumerate() {
        let upstream = if at + 1 < writes.len() { app.url("") } else { last_app.url("") };
        let gate = json!({ "upstream": upstream, "hosts": [host], "routes": routes(write) });
        was_forced |= put_on_all_nodes(cluster, &name, &gate).await;
        if at == 0 {
            let headers = [("stripe-signature", &*stripe(&secret("S"), now_s(), &event("1"))), ("host", &host)];
            cluster.gates()[0].send("POST", "/h/t", &headers, event("1")).await.unwrap().expect_status(200);
        }
    }
    let got = next_delivery(&cluster.api(1), &name, &last_app).await;
    assert_eq!(got.as_ref().map(|(path, letters)| (&**path, &**letters)), expected, "{writes:?}");
    assert!(was_forced || expected.is_some(), "no write was refused: {writes:?}");
    let allowed = |letter| letter == 'S' || letter == 'N' && writes[1].contains('N') || expected.is_some();
    assert!(
        app.new_deliveries(&mut Default::default()).iter().all(|got| letters(got).chars().all(allowed)),
        "{writes:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_event_is_signed_only_for_its_own_handler_whatever_the_edits() {
    let cases: &[Case] = &[
        (&["/h/{n}* S", "/h/t T; /h/d* S>D"], None),
        (&["/h/{n}* S", "/h/t T; /h/{n}* S"], None),
        (&["/h/{n}* S,D", "/h/t T; /h/{n}* D"], None),
        (&["/h/{n}* S", "/h/{n}* D; /t S"], None),
        (&["/h/{n}* S", "/v/t T; /v/{n}* D"], None),
        (&["/h/t* S,D", "/h/t* D; /t S", "/h/t* D>N; /t S"], None),
        (&["/h/t* S,D", "/h/t* S,D; /t S", "/h/t* D; /t T"], None),
        (&["/h/{n}* S,D", "/h/{id}* D; /t S"], None),
        (&["/h/{n}* S,D", "/{n}/t* D"], None),
        (&["/h/{n}* S,D", "/h/{id}* D; /t T"], None),
        (&["/h/{n}* S,D", "/h/{id}* D>N; /t T"], None),
        (&["/h/t* S", "/H/t* D; /h/t/ S"], None),
        (&["/h/t* S,D; /b S", "/h/t* D; /B S; /b/ S"], None),
        (&["/h/{n}* S", "/v/t S; /v/{n}* D"], Some(("/v/t", "S"))),
        (&["/h/t* S>N", "/h/t* N", "/v* N; /h/t T"], Some(("/v", "N"))),
        (&["/h/t* S,N; /b S", "/h/t* N; /b S"], None),
        (&["/h/t* S,D", "/h/t* D; /t S", "/h/t* S>N; /t S"], Some(("/h/t", "N"))),
        // A different spelling of a path is not a move.
        (&["/h/{n}* S>N,D", "/h/{n}* N,D", "/H/{n}/* N,D"], Some(("/H/t/", "N"))),
        (&["/h/{n}* S,D", "/h/{id}* S>N,D", "/h/{id}* N,D"], Some(("/h/t", "N"))),
        (&["/h/t* S>N,D", "/h/t/* N,D"], Some(("/h/t/", "N"))),
        (&["/h/t* S>N; /h/t/ S>D", "/H/t* N,D"], Some(("/H/t", "N"))),
        (&["/h/t* S,N", "/h/t/* N"], None),
        (&["/h/{n} S", "/h/{id} N"], None),
        (&["/h/{n} S>N", "/H/{id} N"], Some(("/H/t", "N"))),
        (&["/h/t* S; /b S", "/h/t* N; /B S"], None),
        (&["/h/t S>N; /b* S", "/h/t N; /c* S"], Some(("/h/t", "N"))),
        (&["/h/{n}* S>N,D; /b S", "/h/{id}* N,D; /b S"], Some(("/h/t", "N"))),
        (&["/h/t* S,D; /h/t/ T", "/h/t/* T"], None),
        (&["/h/{n} S; /h/{id}/ D", "/h/{id}/ D"], None),
        (&["/h/{n} S", "/z T", "/h/{id} D"], None),
        (&["/h/{n}* S,D", "/h/{id}* N; /t T"], None),
        // Moves.
        (&["/h/t S; /b D", "/c D; /v S>N", "/c D; /v N"], Some(("/v", "N"))),
        (&["/h/{n} S", "/v/{n} S>N", "/w/{n} N"], Some(("/w/t", "N"))),
        (&["/h/t S; /b S", "/v S; /c S"], None),
        (&["/h/t S", "/v N"], None),
        (&["/h/{n}* S", "/v* S"], None),
        (&["/h/{n} S", "/h/t S; /h/d S", "/v S; /h/d S"], None),
        (&["/h/{n} S", "/h/t S; /h/{n} S", "/h/t D,E; /h/{n} S"], None),
        (&["/h/t* S>N,D", "/v* N,D"], Some(("/v", "N"))),
        (&["/h/t* S>N", "/h/t* N", "/v* N"], Some(("/v", "N"))),
        (&["/h/t* S", "/v* S>N; /h/t T", "/v* N; /h/t T"], Some(("/v", "N"))),
        (&["/h/t* S", "/v* N; /h/t T"], None),
        (&["/h/t* S,D", "/d* D"], None),
        (&["/h/t* S", "/h/t* S; /v N", "/v* N"], None),
        (&["/h/t S; /b D", "/h/t D; /b D"], None),
        (&["/h/t S; /b S", "/h/t S>N; /b N", "/h/t N; /b N"], Some(("/h/t", "N"))),
        (&["/h/t* S; /h/{n} S", "/v* S; /h/{n} D"], Some(("/v", "S"))),
        (&["/h/t* S>N; /h/{n} S", "/v* N; /h/{n} D"], Some(("/v", "N"))),
        (&["/h/t* S,D", "/v* S; /h/t S,D", "/v* S; /h/t D"], Some(("/v", "S"))),
        (&["/h/t* S; /h/{n} S>D", "/h/t* S; /h/{n} D", "/v* S; /h/{n} D"], Some(("/v", "S"))),
        (&["/h/t* S>N; /h/{n} S", "/v* N; /h/{n} S"], Some(("/v", "N"))),
        // Mistakes that are corrected.
        (&["/h/t S>E; /b D", "/h/t E; /b N", "/h/t E>N; /b E"], Some(("/h/t", "N"))),
        (&["/h/t* S", "/h/t N", "/h/t* N"], None),
        (&["/h/{n}* S", "/w* N", "/h/{n}* N"], None),
        (&["/h/t* S,N", "/v* N", "/h/t* N"], None),
        (&["/h/t* S", "/h/t* N", "/h/t S>M", "/h/t* M"], Some(("/h/t", "M"))),
        (&["/h/t* S", "/v* S>N", "/v N", "/v* N"], Some(("/v", "N"))),
        (&["/h/t* S>N", "/h/t N", "/h/t* N", "/h/t/* N"], Some(("/h/t/", "N"))),
        (&["/h/t* S,D", "/d* D", "/h/t* D; /t S"], None),
        // A route with another inbox and other secrets is a new one.
        (&["/h/t S", "/h/t* D"], None),
        (&["/h/t S", "/h/{n} D"], None),
        (&["/h/t S; /h/d* D", "/h/{n}* E"], None),
        // Splits and merges.
        (&["/h/t S,D", "/h/t N,D", "/h/t E; /t N"], None),
        (&["/h/t S,D", "/h/t N,D", "/h/t D; /t N", "/h/t E; /t N"], None),
        (&["/h/{n}* S,D", "/h/{n}* N,D", "/h/t D; /h/d* N"], None),
        (&["/h/t* S,D", "/h/t* N,D", "/h/t* D; /t N"], None),
        (&["/h/{n}* S", "/h/d* S", "/h/d* D"], None),
        (&["/h/t* S,D", "/h/t* S,D; /t S", "/h/t* D>E; /t S"], None),
        (&["/h/t S; /h/{n} D", "/h/{id} D"], None),
        (&["/h/t S,D", "/h/t N,D", "/h/t N,D; /t N", "/h/t D; /t N"], None),
        (&["/h/{n} S,D", "/h/{n} N,D", "/h/t D; /h/d N", "/h/t E; /h/d N"], None),
        (&["/h/{n} S,D", "/h/{n} N,D", "/h/d N; /h/{n} E"], None),
        (&["/h/t S; /h/{n} S", "/h/t S; /h/{n} D", "/v S; /h/{n} D"], Some(("/v", "S"))),
        (&["/h/t S,D,E", "/h/t D,E", "/h/t D; /e E", "/h/t D,N; /e E"], None),
        (&["/h/t* S; /h/d D", "/h/{n}* N,D"], None),
        (&["/h/{n} S,D", "/h/t T; /h/{n} D", "/h/{n} T,D"], None),
        (&["/h/{n} S>N,D", "/h/{n} N,E", "/h/t N; /h/d E"], Some(("/h/t", "N"))),
        (&["/h/t S>N", "/h/t N", "/h/t N,D", "/h/t N; /d D"], Some(("/h/t", "N"))),
        (&["/h/t S>N,D", "/h/t N; /d D"], Some(("/h/t", "N"))),
        (&["/h/t S; /h/d D", "/h/{n} S,D", "/h/{n} S>M,D", "/h/{n} M,D"], Some(("/h/t", "M"))),
        (&["/h/t* S; /h/d D", "/h/{n}* D"], None),
        (&["/h/t S>N; /h/d D", "/h/{n} S>N,D", "/h/{n} N,D"], Some(("/h/t", "N"))),
        // Rotations in several steps.
        (&["/h/t* S,D", "/h/t* D", "/h/t* N,D"], None),
        (&["/h/t* S>X", "/h/t* X", "/h/t* X,N"], Some(("/h/t", "X"))),
        (&["/h/t* S,D", "/h/t* N,D>E"], None),
        (&["/h/t* S", "/h/t* S; /b S", "/h/t* N; /b N"], None),
    ];
    let cluster = builder().nodes(1).start().await;
    let cases = stream::iter(cases.iter().enumerate());
    cases.for_each_concurrent(20, |(number, case)| check(&cluster, number, *case)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_remembers_a_split_after_any_number_of_secret_rotations() {
    let rotations = Vec::from_iter(('A'..='R').map(|letter| format!("/h/t {letter}; /t S")));
    let writes = Vec::from_iter(["/h/t S,A"].into_iter().chain(rotations.iter().map(String::as_str)));
    check(&builder().nodes(1).start().await, 0, (&writes, None)).await;
}
