//! Tests that the settings in `docs/edge/envoy.md` enforce their limit against forged headers, odd paths, a flood, and
//! nodes that die or freeze.

use std::{net::Ipv4Addr, time::Duration};

use futures::future::join_all;
use onceward_tests::{client::ApiClient, cluster::Cluster, ports::free_port, receiver::Receiver};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::{Envoy, listening, port_of, put_domain};
use crate::{WAIT_MAX, until};

/// Returns a file shown on the page, with `changes` applied.
fn file(name: &str, changes: &[(&str, String)]) -> String {
    let page = include_str!("../../../../docs/edge/envoy.md");
    let block = page.split_once(&format!("```yaml {name}\n")).unwrap().1.split_once("```").unwrap().0;
    changes.iter().fold(block.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "{name} has no {from}");
        text.replace(from, to)
    })
}

#[tokio::test]
async fn documented_envoy_settings_cannot_be_bypassed() {
    require!("envoy");
    let (port, ports) = (free_port(), [free_port(), free_port(), free_port()]);
    let mut cluster = listening(Cluster::builder().data_shards(2), &ports).start().await;
    cluster.wait_linked().await;
    let api = Receiver::start().await;
    // The times are longer than on the page, so that a slow machine doesn't change the result.
    let limits = file("ratelimit.yaml", &[("unit: minute", "unit: day".to_owned())]);
    let changes = [
        ("timeout: 1s\n", "timeout: 20s\n".to_owned()),
        ("value: \"250\"", "value: \"3000\"".to_owned()),
        ("{timeout: 1s,", "{timeout: 3s,".to_owned()),
        ("0.0.0.0, port_value: 8000}", format!("127.0.0.1, port_value: {port}}}")),
        (" 8080}", format!(" {}}}", port_of(&api))),
        (" 4301}", format!(" {}}}", ports[0])),
        (" 4302}", format!(" {}}}", ports[1])),
        (" 4303}", format!(" {}}}", ports[2])),
    ];
    put_domain(&cluster, "api", &limits).await.expect_status(201);
    let envoy = Envoy::run(&cluster.dir().join("envoy.yaml"), &file("envoy.yaml", &changes), port).await;
    let send = async |path: &str, forged: &str| envoy.send(path, "x-forwarded-for", forged.as_bytes()).await;

    for n in 1..=8 {
        assert_eq!(send("/login", &format!("203.0.113.{n}")).await, if n <= 5 { 200 } else { 429 }, "{n}");
    }
    for forged in ["", "nonsense", "10.0.0.1, 203.0.113.9", "::1"] {
        assert_eq!(send("/login", forged).await, 429, "{forged}");
    }
    for path in ["//login", "/a/../login", "/a/%2e%2e/login", "/%6cogin", "/login/", "/LOGIN", "/login;a=b", "/login?a"]
    {
        assert_eq!(send(path, "").await, 429, "{path}");
    }
    for path in ["/%2Flogin", "/%2f%2F/login", "/login%2F", "/%2Flogin;a=b?c"] {
        assert_eq!(send(path, "").await, 429, "{path}");
    }
    assert_eq!(send("/logins", "").await, 200);
    for (path, status) in [("/files/a%2Fb", 200), ("/files/50%25%20off.pdf", 200), ("/no/route", 200), ("/%00", 400)] {
        assert_eq!(send(path, "").await, status, "{path}");
    }

    // Envoy finds all of these requests at once, which is more than its circuit breakers allow by default.
    let signal = |signal| kill_process(Pid::from_child(&envoy.process), signal).unwrap();
    signal(Signal::STOP);
    let (statuses, ()) = tokio::join!(join_all((0..3_000).map(|_| send("/login", ""))), async {
        sleep(Duration::from_secs(1)).await;
        signal(Signal::CONT);
    });
    assert_eq!(statuses.iter().filter(|status| !matches!(status, 429 | 503)).count(), 0);
    assert!(statuses.contains(&429));

    // Envoy takes the nodes in turn, so some of these requests meet the one that is gone.
    let stays_limited = async || assert_eq!(join_all((0..9).map(|_| send("/login", ""))).await, [429; 9]);
    let mut client = 1;
    let mut others_pass = async || {
        until("another client passes", WAIT_MAX, async || {
            client = client % 250 + 1;
            let other =
                ApiClient::with_token(envoy.client.url.clone(), "none", Ipv4Addr::new(127, 0, 1, client).into());
            other.send("POST", "/login", &[], Vec::new()).await.unwrap().status == 200
        })
        .await;
    };
    let leader = cluster.leader_of("=5/d", "api:route=login,remote_address=127.0.0.1").await;
    cluster.node(leader).pause();
    stays_limited().await;
    others_pass().await;
    cluster.node(leader).resume();
    cluster.wait_all_ready().await;

    cluster.kill(leader % 3 + 1);
    stays_limited().await;
    others_pass().await;

    // Envoy can't tell dead nodes from its own overload, so it refuses.
    cluster.ids().filter(|id| *id != leader % 3 + 1).for_each(|id| cluster.kill(id));
    assert_eq!(send("/login", "").await, 503);
}
