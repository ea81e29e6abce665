//! Payments through a real nginx that sheds calls to the nodes with 429. Each application has only the required
//! options, and a token of the role `service`.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use axum::{
    Extension, Router,
    extract::Query,
    http::{StatusCode, request::Parts},
    routing::post,
};
use futures::future::join_all;
use onceward_client::{
    Onceward,
    middleware::{Attempt, Idempotency},
};
use onceward_tests::{client::ApiClient, cluster::Cluster, ports::free_port};
use serde_json::json;
use tokio::{
    net::TcpListener,
    process::{Child, Command},
};

use super::{
    ROOT,
    apps::{App, UVICORN},
    eventually, go, javascript_project, node, python, urls,
};
use crate::scripts::{GO, JAVASCRIPT, PYTHON};

const ADMIN_TOKEN: &str = "secret-of-admin-0123456789";
const SERVICE_TOKEN: &str = "secret-of-service-0123456789";
/// An application pays in rounds until nginx has shed a call to each of these paths.
const PATHS: [&str; 3] = ["/v1/idempotency/begin", "/v1/idempotency/complete", "/v1/idempotency-batch"];
/// The new accounts of a round, and the payments of each. All are sent at once.
const ACCOUNTS: usize = 8;
const PAYMENTS: usize = 4;

struct Nginx {
    url: String,
    log: PathBuf,
    _process: Child,
}

impl Nginx {
    async fn start(cluster: &Cluster, name: &str) -> Nginx {
        let (port, dir) = (free_port(), cluster.dir().join(format!("nginx-of-{name}")));
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {kind};"))
            .concat();
        let servers = urls(cluster).iter().map(|url| url.replace("http://", "server ") + ";").collect::<String>();
        let settings = format!(
            "daemon off; master_process off; pid pid; error_log stderr crit; events {{}}
             http {{
               {temporary} log_format calls '$limit_req_status $status $uri'; access_log calls.log calls;
               limit_req_zone $server_port zone=all:32k rate=25r/s; limit_req_status 429;
               upstream nodes {{ {servers} }}
               server {{ listen 127.0.0.1:{port}; location / {{ limit_req zone=all; proxy_pass http://nodes; }} }}
             }}"
        );
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("nginx.conf"), settings).unwrap();
        let mut command = Command::new("nginx");
        command.arg("-p").arg(&dir).args(["-c", "nginx.conf"]).stdin(Stdio::null()).kill_on_drop(true);
        let (process, api) = (command.spawn().unwrap(), ApiClient::new(format!("http://127.0.0.1:{port}")));
        eventually("nginx listens", async || api.try_get("/livez").await.ok()).await;
        Nginx { url: api.url, log: dir.join("calls.log"), _process: process }
    }

    fn has_shed(&self, path: &str) -> bool {
        fs::read_to_string(&self.log).unwrap().contains(&format!("REJECTED 429 {path}\n"))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_an_nginx_that_sheds_each_payment_has_one_charge_and_one_event() {
    require!(PYTHON, JAVASCRIPT, GO, "nginx");
    let tokens = [("admin", ADMIN_TOKEN), ("service", SERVICE_TOKEN)]
        .map(|(role, secret)| json!({ "name": role, "role": role, "secret": secret }));
    let cluster = Cluster::builder().set("auth.tokens", toml::Value::try_from(tokens).unwrap()).start().await;
    let admin = ApiClient::with_token(cluster.api(1).url, ADMIN_TOKEN, [127, 0, 0, 1].into());
    let javascript = javascript_project(ROOT.as_ref()).await;
    let faults = join_all(["flask", "fastapi", "express", "go", "axum"].map(async |name| {
        let nginx = Nginx::start(&cluster, name).await;
        let app = start_app(name, &cluster, &nginx.url, javascript.path()).await;
        for round in 0..20 {
            let accounts = (0..ACCOUNTS).map(|number| format!("{name}-{round}-{number}"));
            let faults = join_all(accounts.map(async |account| pay(&app, &admin, &account).await)).await.concat();
            if !faults.is_empty() || PATHS.iter().all(|path| nginx.has_shed(path)) {
                return faults;
            }
        }
        vec![format!("{name}: of {PATHS:?}, nginx has shed {:?}", PATHS.map(|path| nginx.has_shed(path)))]
    }))
    .await
    .concat();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Sends the payments of a new account, and retries them as a caller does. Returns what is wrong with them.
async fn pay(app: &App, admin: &ApiClient, account: &str) -> Vec<String> {
    let orders: Vec<_> = (0..PAYMENTS).map(|number| format!("{account}-{number}")).collect();
    let replies = join_all(orders.iter().map(|order| {
        let request = app.post(&format!("/payments?order={order}")).body("{}");
        app.until_final(request.header("x-user", account).header("idempotency-key", order))
    }))
    .await;
    let read = async |path: String| {
        eventually(&path, async || admin.try_get(&path).await.ok().filter(|answer| answer.status < 500)).await.json()
    };
    let mut events = BTreeMap::<String, usize>::new();
    for message in read(format!("/api/v1/app/{account}/msg")).await["data"].as_array().into_iter().flatten() {
        *events.entry(message["payload"]["order"].as_str().unwrap().to_owned()).or_default() += 1;
    }
    let mut faults = Vec::new();
    for (order, reply) in orders.iter().zip(replies) {
        let state = &read(format!("/v1/idempotency/{account}/{order}")).await["state"];
        let (status, charges, events) = (reply.status, app.bank.charges(order), events.remove(order).unwrap_or(0));
        if (status, charges, events, state.as_str()) != (201, 1, 1, Some("completed")) {
            faults.push(format!("{order}: status {status}, {charges} charges, {events} events, the key is {state}"));
        }
    }
    faults
}

async fn start_app(name: &'static str, cluster: &Cluster, balancer: &str, javascript: &Path) -> App {
    let app = App::new(name).await;
    let in_python = |server: &str| {
        python(cluster, format!("{server} kiosk:{name}").replace("PORT", &app.port.to_string()).split(' '))
    };
    let mut command = match name {
        "flask" => in_python(super::apps::GUNICORN_WITH_THREADS),
        "fastapi" => in_python(UVICORN),
        "express" => node(cluster, javascript, ["apps/kiosk.mjs"]),
        "go" => Command::new(go::build("kiosk", cluster.dir()).await),
        _ => {
            serve_with_axum(&app, balancer).await;
            return app;
        }
    };
    command.env("TOKEN", SERVICE_TOKEN);
    app.run(command, cluster, &[balancer.to_owned()]).await
}

async fn serve_with_axum(app: &App, balancer: &str) {
    let onceward = Onceward::new([balancer]).unwrap().with_token(Some(SERVICE_TOKEN.to_owned()));
    let bank = ApiClient::new(app.bank.url.clone());
    let pay = async move |Query(query): Query<HashMap<String, String>>, Extension(attempt): Extension<Attempt>| {
        bank.get(&format!("/{}", query["order"])).await;
        attempt.publish("paid", &json!({ "order": query["order"] })).unwrap();
        StatusCode::CREATED
    };
    let user = |head: &Parts| Some(head.headers.get("x-user")?.to_str().ok()?.to_owned());
    let routes = Router::new().route("/payments", post(pay)).layer(Idempotency::new(&onceward, user));
    let listener = TcpListener::bind(("127.0.0.1", app.port)).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await });
}
