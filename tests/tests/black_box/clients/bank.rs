//! A mock bank that an application calls for each payment. It counts the charges, and can keep a handler waiting.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex},
};

use axum::{
    Router,
    extract::{Path, State},
    routing::get,
};
use tokio::{net::TcpListener, sync::watch};

#[derive(Clone)]
pub struct Bank {
    pub url: String,
    charges: Arc<Mutex<HashMap<String, usize>>>,
    held: watch::Sender<HashSet<String>>,
}

impl Bank {
    pub async fn start() -> Bank {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let bank = Bank { url, charges: Arc::default(), held: watch::Sender::default() };
        let routes = Router::new().route("/{order}", get(charge)).with_state(bank.clone());
        tokio::spawn(async move { axum::serve(listener, routes).await });
        bank
    }

    pub fn charges(&self, order: &str) -> usize {
        self.charges.lock().unwrap().get(order).copied().unwrap_or(0)
    }

    /// Blocks the responses to this order's charges until [`Bank::release`]. The charges are still counted.
    pub fn hold(&self, order: &str) {
        self.held.send_modify(|held| assert!(held.insert(order.to_owned())));
    }

    pub fn release(&self, order: &str) {
        self.held.send_modify(|held| assert!(held.remove(order)));
    }

    pub fn release_all(&self) {
        self.held.send_modify(HashSet::clear);
    }
}

/// Records a charge, and responds with the number of times that the order has been charged.
async fn charge(State(bank): State<Bank>, Path(order): Path<String>) -> String {
    let number = *bank.charges.lock().unwrap().entry(order.clone()).and_modify(|count| *count += 1).or_insert(1);
    bank.held.subscribe().wait_for(|held| !held.contains(&order)).await.unwrap();
    number.to_string()
}
