//! The steps of the demo: limits, payments and their webhooks. Then a leader is killed, and all of it is repeated.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Result, ensure};

use crate::{
    cluster::DemoCluster,
    heading, limits,
    payments::{self, CompletedPayment},
    shop::PaymentsService,
    webhooks::{self, Subscription},
};

pub async fn run_story(urls: &[String], script: Option<PathBuf>, payments_binary: PathBuf) -> Result<()> {
    let began = Instant::now();
    let mut cluster = Arc::new(DemoCluster::connect(urls, script).await?);
    println!("Onceward, {}", cluster.describe());
    limits::write_policies(&cluster).await?;
    let shop = PaymentsService::open(payments_binary, cluster.urls(), payments::POLICY)?;

    let run = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    let caller = format!("alice-{run:x}");
    let shard = cluster.shard_of(limits::API, &caller);
    let account = account_on(&cluster, shard, &format!("shop-{run:x}"));
    limits::run_all(&cluster, &caller).await?;
    let remembered = payments::run_all(&shop, &account).await?;
    let mut watch = webhooks::subscribe(&cluster, &shop, &account).await?;
    watch.pay_while_receiver_is_down(&shop).await?;

    let inner = Arc::get_mut(&mut cluster).expect("the burst is over");
    if !inner.can_kill() {
        println!("\n(No leader is killed, because there is no script that could start it again.)");
        return watch.restore_receiver(&shop).await;
    }
    let leader = inner.leader(shard).await?;
    heading(&format!(
        "Node {leader} is killed with -9. It leads shard {shard}, which has the bucket of {caller} and the keys and webhooks \
         of {account}"
    ));
    inner.kill(leader)?;
    let before = StateBeforeKill { caller, account, remembered, watch };
    let outcome = after_the_kill(&mut cluster, &shop, before, shard, run).await;
    let inner = Arc::get_mut(&mut cluster).expect("nobody else holds it");
    inner.restart_killed_node()?;
    outcome?;
    println!("\nNode {leader} runs again. Everything was as promised, in {:.0} s.", began.elapsed().as_secs_f64());
    Ok(())
}

/// The state of the demo from before the leader was killed.
struct StateBeforeKill {
    caller: String,
    account: String,
    remembered: CompletedPayment,
    watch: Subscription,
}

async fn after_the_kill(
    cluster: &mut Arc<DemoCluster>,
    shop: &PaymentsService,
    before: StateBeforeKill,
    shard: u16,
    run: u128,
) -> Result<()> {
    let StateBeforeKill { caller, account, remembered, mut watch } = before;
    let (caller, account) = (caller.as_str(), account.as_str());
    let (waited, refused) = cluster.wait_until_available(limits::API, caller).await?;
    println!("  requests are served again after {:.1} s and {refused} × 503", waited.as_secs_f64());
    let (address, endpoint) = (limits::address_of(caller), limits::endpoint_of(caller));
    cluster.wait_until_available(limits::BY_ENDPOINT, &endpoint).await?;
    cluster.wait_until_available(limits::BY_ADDRESS, &address).await?;
    let spent = cluster.peek(0, limits::BY_ENDPOINT, &endpoint).await?;
    ensure!(spent.result("remaining") == 0, "the limit for the endpoint should still be used up: {}", spent.body);
    println!("  the limit for the endpoint is still used up, so nothing was forgotten");
    cluster.wait_until_available(payments::POLICY, account).await?;
    payments::check_still_replayed(shop, account, &remembered).await?;
    watch.restore_receiver(shop).await?;

    let another = (0..)
        .map(|n| format!("bob-{run:x}-{n}"))
        .find(|key| cluster.shard_of(limits::API, key) == shard)
        .expect("some key lives there");
    let account = account_on(cluster, shard, &format!("store-{run:x}"));
    println!("\nNow all steps are repeated, with {another} and {account} on the same shard.");
    for (policy, key) in [(limits::BY_KEY, another.as_str()), (payments::POLICY, account.as_str())] {
        cluster.wait_until_available(policy, key).await?;
    }
    limits::run_all(cluster, &another).await?;
    payments::run_all(shop, &account).await?;
    webhooks::subscribe(cluster, shop, &account).await?;
    Ok(())
}

/// Returns the first account name with this prefix whose keys are on the shard.
fn account_on(cluster: &DemoCluster, shard: u16, prefix: &str) -> String {
    (0..)
        .map(|n| format!("{prefix}-{n}"))
        .find(|account| cluster.shard_of_account(account) == shard)
        .expect("some account lives there")
}
