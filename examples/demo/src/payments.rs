//! The idempotency steps of the demo: payments that are retried, changed, concurrent, or made by workers that die or
//! stall.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::{
    heading,
    shop::{LEASE, PaymentResponse, PaymentsService, Worker},
};

pub const POLICY: &str = "demo-payments";

/// A completed payment whose key is retried later, after a leader was killed.
pub struct CompletedPayment {
    key: &'static str,
    order: Value,
    reply: PaymentResponse,
}

pub async fn run_all(shop: &PaymentsService, account: &str) -> Result<CompletedPayment> {
    let worker = shop.start(&[])?;
    let remembered = pay_and_retry(&worker, account).await?;
    reuse_key_for_another_amount(&worker, account, &remembered).await?;
    pay_concurrently(&worker, account).await?;
    equal_payments(&worker, account).await?;
    a_worker_dies(shop, &worker, account).await?;
    a_worker_sleeps(shop, &worker, account).await?;
    Ok(remembered)
}

/// Checks that a new process of the service, using the remaining nodes, still replays the earlier response.
pub async fn check_still_replayed(shop: &PaymentsService, account: &str, remembered: &CompletedPayment) -> Result<()> {
    let worker = shop.start(&[])?;
    let CompletedPayment { key, order, reply } = remembered;
    let (again, _) = worker.pay_with_retries(account, key, order).await?;
    show(key, &again);
    ensure!(again.is_same_as(reply), "the answer has changed since then: {reply:?}");
    println!("  the earlier payment still gets the same answer, byte for byte");
    expect_rows(&worker, account, key, 1).await
}

fn order(amount_cents: u64) -> Value {
    json!({ "amount_cents": amount_cents, "currency": "EUR", "to": "bob" })
}

fn show(key: &str, reply: &PaymentResponse) {
    let suffix = if reply.is_replayed() { "  (replayed)" } else { "" };
    let body: Value = reply.json().unwrap_or_default();
    let gist = ["id", "code"].iter().find_map(|member| body[member].as_str()).unwrap_or_default();
    println!("  {key:<14} → {} {gist}{suffix}", reply.status);
}

fn expect_status(reply: &PaymentResponse, status: u16) -> Result<()> {
    ensure!(reply.status == status, "status {} instead of {status}: {}", reply.status, reply.body);
    Ok(())
}

fn expect_code(reply: &PaymentResponse, status: u16, code: &str) -> Result<()> {
    expect_status(reply, status)?;
    ensure!(reply.json()?["code"] == code, "not {code}: {}", reply.body);
    Ok(())
}

async fn expect_rows(worker: &Worker, account: &str, key: &str, expected: usize) -> Result<()> {
    let rows = worker.rows(account, key).await?;
    ensure!(rows == expected, "{rows} payments in the database under {key}, not {expected}");
    Ok(())
}

async fn pay_and_retry(worker: &Worker, account: &str) -> Result<CompletedPayment> {
    heading(&format!("{account} sends a payment, gets no answer, and sends it again with the same Idempotency-Key"));
    let (key, order) = ("invoice-1", order(4_200));
    let reply = worker.pay(account, key, &order, None).await?;
    show(key, &reply);
    expect_status(&reply, 201)?;
    let again = worker.pay(account, key, &order, None).await?;
    show(key, &again);
    ensure!(again.is_same_as(&reply), "the two answers differ: {reply:?} and {again:?}");
    ensure!(again.is_replayed() && !reply.is_replayed(), "only the second one should be marked as replayed");
    expect_rows(worker, account, key, 1).await?;
    println!("  there is one payment in the database, and both answers have the same bytes");
    Ok(CompletedPayment { key, order, reply })
}

async fn reuse_key_for_another_amount(worker: &Worker, account: &str, remembered: &CompletedPayment) -> Result<()> {
    heading("Using the same key for another amount is a mistake, and is refused");
    let reply = worker.pay(account, remembered.key, &order(9_900), None).await?;
    show(remembered.key, &reply);
    expect_code(&reply, 422, "fingerprint_mismatch")?;
    expect_rows(worker, account, remembered.key, 1).await
}

async fn pay_concurrently(worker: &Worker, account: &str) -> Result<()> {
    heading("Two requests at once with the same key: one pays, and the other is told when to ask again");
    let (key, order) = ("invoice-2", order(1_000));
    let slow = worker.pay(account, key, &order, Some("after-begin=600"));
    let meanwhile = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        worker.pay(account, key, &order, None).await
    };
    let (slow, meanwhile) = tokio::join!(slow, meanwhile);
    let (slow, meanwhile) = (slow?, meanwhile?);
    show(key, &meanwhile);
    expect_code(&meanwhile, 409, "in_progress")?;
    ensure!(meanwhile.headers.contains_key("retry-after"), "409 without Retry-After");
    show(key, &slow);
    expect_status(&slow, 201)?;
    let (again, _) = worker.pay_with_retries(account, key, &order).await?;
    show(key, &again);
    ensure!(again.is_same_as(&slow), "the two answers differ: {slow:?} and {again:?}");
    expect_rows(worker, account, key, 1).await
}

async fn equal_payments(worker: &Worker, account: &str) -> Result<()> {
    heading("Two coffees are two payments: equal bodies with two keys");
    let mut ids = Vec::new();
    for key in ["coffee-1", "coffee-2"] {
        let reply = worker.pay(account, key, &order(350), None).await?;
        show(key, &reply);
        expect_status(&reply, 201)?;
        expect_rows(worker, account, key, 1).await?;
        ids.push(reply.json()?["id"].clone());
    }
    ensure!(ids[0] != ids[1], "both keys got the payment {}", ids[0]);
    println!("  the client chooses the key, and never derives it from the body");
    Ok(())
}

async fn a_worker_dies(shop: &PaymentsService, worker: &Worker, account: &str) -> Result<()> {
    heading("A worker pays, and dies before it tells Onceward");
    let (key, order) = ("invoice-3", order(7_700));
    let doomed = shop.start(&["--crash-at", "after-commit"])?;
    let lost = doomed.pay(account, key, &order, None).await;
    ensure!(lost.is_err(), "the worker should have died, but answers {lost:?}");
    doomed.wait_for_exit().await?;
    println!("  {key:<14} → connection lost");
    expect_rows(worker, account, key, 1).await?;
    let began = Instant::now();
    let (reply, refused) = worker.pay_with_retries(account, key, &order).await?;
    println!("  another worker answers {refused} × 409, until the lease of {} ms has ended", LEASE.as_millis());
    show(key, &reply);
    expect_status(&reply, 201)?;
    ensure!(refused > 0, "the key should have been held until the end of its lease");
    expect_rows(worker, account, key, 1).await?;
    println!(
        "  it took over after {:.1} s, found the payment of the first worker, and paid nothing",
        began.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn a_worker_sleeps(shop: &PaymentsService, worker: &Worker, account: &str) -> Result<()> {
    heading("A worker falls asleep before it pays. Another one takes over and pays. Then the first one wakes up");
    let (key, order) = ("invoice-4", order(8_800));
    let sleeper = shop.start(&[])?;
    let pause = format!("after-begin={}", (LEASE + Duration::from_millis(1_500)).as_millis());
    let late = sleeper.pay(account, key, &order, Some(&pause));
    let other = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let (reply, refused) = worker.pay_with_retries(account, key, &order).await?;
        println!("  the other worker, after {refused} × 409:");
        show(key, &reply);
        anyhow::Ok(reply)
    };
    let (late, reply) = tokio::join!(late, other);
    let (late, reply) = (late?, reply?);
    expect_status(&reply, 201)?;
    ensure!(!reply.is_replayed(), "the other worker should have made the payment: {reply:?}");
    println!("  the worker that slept:");
    show(key, &late);
    expect_code(&late, 409, "in_progress")?;
    let again = sleeper.pay(account, key, &order, None).await?;
    show(key, &again);
    ensure!(again.is_same_as(&reply), "the two answers differ: {reply:?} and {again:?}");
    expect_rows(worker, account, key, 1).await?;
    println!(
        "  the database already had the answer, and Onceward refuses the old token (fenced), so there is one payment"
    );
    Ok(())
}
