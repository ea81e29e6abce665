//! The webhook steps of the demo: each account gets a signed and numbered event for every payment, even if its receiver
//! was down and the leader was killed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    cluster::DemoCluster,
    heading,
    receiver::Receiver,
    shop::{PaymentsService, Worker},
};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a redelivery: enough for the first backoff of the retry schedule, its jitter, and an election.
const REDELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const PAYMENTS_WHILE_DOWN: usize = 3;

/// An account's webhook receiver, and the payments for which it must eventually get an event.
pub struct Subscription {
    receiver: Receiver,
    account: String,
    /// The ids of all payments since the receiver was registered.
    payments: Vec<Value>,
}

/// Registers a receiver for the account, and waits for the webhook of its next payment.
pub async fn subscribe(cluster: &DemoCluster, shop: &PaymentsService, account: &str) -> Result<Subscription> {
    heading(&format!(
        "{account} wants webhooks about its payments. It registers an endpoint and gets a secret to verify them"
    ));
    let receiver = Receiver::start().await?;
    let app =
        cluster.webhooks(Method::POST, "/app?get_if_exists=true", json!({ "name": account, "uid": account })).await?;
    ensure!(matches!(app.status, 200 | 201), "{}", app.body);
    let path = format!("/app/{account}/endpoint");
    let made = cluster.webhooks(Method::POST, &path, json!({ "url": receiver.url() })).await?;
    println!("  POST /api/v1/app/{account}/endpoint {} → {}", receiver.url(), made.status);
    ensure!(made.status == 201, "{}", made.body);
    let id = made.body["id"].as_str().context("no id")?;
    let secret = cluster.webhooks(Method::GET, &format!("{path}/{id}/secret"), Value::Null).await?;
    receiver.set_secret(secret.body["key"].as_str().context("no key")?)?;

    let mut watch = Subscription { receiver, account: account.to_owned(), payments: Vec::new() };
    let worker = shop.start(&[])?;
    let began = Instant::now();
    watch.pay(&worker, "told-1").await?;
    let after = watch.wait_for_all_events(DELIVERY_TIMEOUT).await?;
    println!(
        "  told-1         → paid in {} ms. The webhook was stored in the same log entry, and arrived {} ms later",
        (began.elapsed() - after).as_millis(),
        after.as_millis()
    );
    println!("  {}", watch.receiver.inbox().events[&1]);
    Ok(watch)
}

impl Subscription {
    /// Makes the receiver respond with 500, and makes more payments. Onceward keeps the events that it can't deliver.
    pub async fn pay_while_receiver_is_down(&mut self, shop: &PaymentsService) -> Result<()> {
        heading(&format!(
            "The receiver of {} is down, and there are {PAYMENTS_WHILE_DOWN} more payments",
            self.account
        ));
        self.receiver.set_down(true);
        let worker = shop.start(&[])?;
        for n in 0..PAYMENTS_WHILE_DOWN {
            self.pay(&worker, &format!("untold-{}", n + 1)).await?;
        }
        self.receiver.wait(DELIVERY_TIMEOUT, |inbox| inbox.failed >= PAYMENTS_WHILE_DOWN).await?;
        println!(
            "  {PAYMENTS_WHILE_DOWN} × 201 for the client, {PAYMENTS_WHILE_DOWN} × 500 from the receiver. The next attempt is due in 5 s"
        );
        Ok(())
    }

    /// Makes the receiver work again. All events arrive, although the shard has another leader now.
    pub async fn restore_receiver(&mut self, shop: &PaymentsService) -> Result<()> {
        heading(&format!("The receiver of {} works again", self.account));
        self.receiver.set_down(false);
        let worker = shop.start(&[])?;
        self.pay(&worker, "told-2").await?;
        let after = self.wait_for_all_events(REDELIVERY_TIMEOUT).await?;
        let inbox = self.receiver.inbox();
        println!(
            "  after {:.1} s it has all {}, with numbers 1 to {} and no gap. {} deliveries failed, {} were repeated with the \
             same id, and {} had an invalid signature",
            after.as_secs_f64(),
            self.payments.len(),
            inbox.events.len(),
            inbox.failed,
            inbox.duplicates,
            inbox.forged
        );
        Ok(())
    }

    async fn pay(&mut self, worker: &Worker, key: &str) -> Result<()> {
        let order = json!({ "amount_cents": 1_500, "currency": "EUR", "to": "bob" });
        let (reply, _) = worker.pay_with_retries(&self.account, key, &order).await?;
        ensure!(reply.status == 201, "{}", reply.body);
        self.payments.push(reply.json()?["id"].clone());
        Ok(())
    }

    /// Waits until there are as many events as payments. Fails unless each event is about one payment and the sequence
    /// has no gap.
    async fn wait_for_all_events(&self, at_most: Duration) -> Result<Duration> {
        let after = self.receiver.wait(at_most, |inbox| inbox.events.len() >= self.payments.len()).await?;
        let inbox = self.receiver.inbox();
        ensure!(inbox.forged == 0, "{} deliveries had an invalid signature", inbox.forged);
        let numbers: Vec<u64> = inbox.events.keys().copied().collect();
        ensure!(numbers.iter().copied().eq(1..=self.payments.len() as u64), "the numbers are {numbers:?}");
        let notified: Vec<&Value> = inbox.events.values().map(|event| &event["data"]["id"]).collect();
        ensure!(
            notified == self.payments.iter().collect::<Vec<_>>(),
            "{:?} were paid, but the webhooks are about {notified:?}",
            self.payments
        );
        Ok(after)
    }
}
