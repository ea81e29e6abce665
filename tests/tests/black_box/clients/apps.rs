//! The same application in every framework, each under its real server, and the requests that its clients send.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
};

use futures::future::join_all;
use onceward_tests::{client::ApiClient, cluster::Cluster, ports::free_port};
use reqwest::{Client, Method, RequestBuilder, header::HeaderMap, redirect::Policy};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tokio::{
    process::{Child, Command},
    sync::oneshot,
};

use super::{WAIT_MAX, axum_app, bank::Bank, eventually, go, node, python, succeeds, urls};

/// The command line of Gunicorn. With its default backlog, up to a sixth of a flood would be dropped before it reaches
/// the middleware.
const GUNICORN: &str =
    "gunicorn --preload --workers 4 --backlog 8192 --timeout 300 --no-control-socket --bind 127.0.0.1:PORT";
/// The command line of Gunicorn with one process, whose threads share a client.
pub const GUNICORN_WITH_THREADS: &str = "gunicorn --threads 32 --no-control-socket --bind 127.0.0.1:PORT";
pub const UVICORN: &str = "uvicorn --no-access-log --lifespan off --port PORT";
const NEXT: &str = "../node_modules/next/dist/bin/next";
/// The name of each application, and the arguments of its Python module.
const PYTHON: [(&str, &str, &str); 5] = [
    ("fastapi", UVICORN, "asgi_apps:fastapi"),
    ("starlette", UVICORN, "asgi_apps:starlette"),
    ("flask", GUNICORN, "flask_app:app"),
    ("django", GUNICORN, "django_app:app"),
    ("django-asgi", UVICORN, "django_app:app"),
];
const OTHERS: [&str; 8] = ["express", "fastify", "hono", "next", "axum", "go", "gin", "echo"];

pub struct App {
    pub name: &'static str,
    pub bank: Bank,
    pub port: u16,
    http: Client,
    /// The server process, which leads a process group, and its log file. `None` for axum, which runs inside the test.
    server: Option<(Child, PathBuf)>,
    /// axum stops when this is dropped.
    _axum: Option<oneshot::Sender<()>>,
}

#[derive(Debug)]
pub struct AppResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

/// Starts all applications, or those that `ONCEWARD_APPS` names.
pub async fn start_all(cluster: &Cluster, javascript: &Path) -> Vec<App> {
    let names: Vec<_> = PYTHON.iter().map(|(name, ..)| *name).chain(OTHERS).collect();
    join_all(chosen(&names).into_iter().map(|name| App::start(name, cluster, urls(cluster), javascript))).await
}

/// Returns these names, or those of them that are in `ONCEWARD_APPS`.
pub fn chosen(names: &[&'static str]) -> Vec<&'static str> {
    let Ok(chosen) = env::var("ONCEWARD_APPS") else { return names.to_vec() };
    let known = |name| *names.iter().find(|known| **known == name).unwrap_or_else(|| panic!("choose from {names:?}"));
    chosen.split(' ').map(known).collect()
}

impl App {
    /// Returns an application with a bank and a port, but without a server.
    pub async fn new(name: &'static str) -> App {
        // A server may close an idle connection just when a request is sent.
        let http = Client::builder().no_proxy().pool_max_idle_per_host(0).redirect(Policy::none());
        let http = http.timeout(WAIT_MAX).build().unwrap();
        App { name, bank: Bank::start().await, port: free_port(), http, server: None, _axum: None }
    }

    pub async fn start(name: &'static str, cluster: &Cluster, nodes: Vec<String>, javascript: &Path) -> App {
        let mut app = App::new(name).await;
        if name == "axum" {
            app._axum = Some(axum_app::start(app.port, nodes, app.bank.url.clone()));
            return app;
        }
        let port = app.port.to_string();
        let command = match PYTHON.iter().find(|(known, ..)| *known == name) {
            Some((_, server, module)) => python(cluster, server.replace("PORT", &port).split(' ').chain([*module])),
            None if name == "next" => {
                succeeds(node(cluster, javascript, [NEXT, "build", "apps/next"]).envs(app.variables())).await;
                node(cluster, javascript, [NEXT, "start", "apps/next", "--hostname", "127.0.0.1"])
            }
            None if matches!(name, "go" | "gin" | "echo") => {
                // Each gets its own file, because they are built at the same time.
                Command::new(go::build("shop", &cluster.dir().join(name)).await)
            }
            None => node(cluster, javascript, [format!("apps/{name}.mjs")]),
        };
        app.run(command, cluster, &nodes).await
    }

    /// Starts the server process, and waits until it listens.
    pub async fn run(mut self, mut command: Command, cluster: &Cluster, nodes: &[String]) -> App {
        let log = cluster.dir().join(format!("{}.log", self.name));
        let file = File::create(&log).unwrap();
        command.env("ONCEWARD_NODES", nodes.join(" ")).envs([go::HALT_ON_RACE]).envs(self.variables());
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file).process_group(0);
        self.server = Some((command.spawn().unwrap(), log));
        let api = ApiClient::new(format!("http://127.0.0.1:{}", self.port));
        eventually(&format!("{} listens", self.name), async || api.try_get("/ping").await.ok()).await;
        self
    }

    fn variables(&self) -> [(&'static str, String); 4] {
        let (name, port, bank) = (self.name.to_owned(), self.port.to_string(), self.bank.url.clone());
        [("NAME", name), ("PORT", port), ("BANK", bank), ("NEXT_TELEMETRY_DISABLED", "1".to_owned())]
    }

    pub fn request(&self, method: Method, target: &str) -> RequestBuilder {
        self.request_to(self.port, method, target)
    }

    /// Builds a request to a proxy in front of the application.
    pub fn request_to(&self, port: u16, method: Method, target: &str) -> RequestBuilder {
        self.http.request(method, format!("http://127.0.0.1:{port}{target}"))
    }

    /// Builds a request to which the application applies the limit named `limit`.
    pub fn ping(&self, limit: &str) -> RequestBuilder {
        self.request(Method::GET, "/ping").header("x-limit", limit)
    }

    pub fn post(&self, target: &str) -> RequestBuilder {
        self.post_to(self.port, target)
    }

    pub fn post_to(&self, port: u16, target: &str) -> RequestBuilder {
        self.request_to(port, Method::POST, target).header("content-type", "application/json")
    }

    /// Builds a payment request for the account that has the application's name. `order` is also its idempotency key.
    pub fn payment(&self, order: &str, query: &str) -> RequestBuilder {
        let request = self.post(&format!("/payments?order={order}{query}")).body(r#"{"amount": 42}"#);
        request.header("x-user", self.name).header("idempotency-key", order)
    }

    /// Sends a request, and retries it as a client does until its outcome is final.
    pub async fn until_final(&self, request: RequestBuilder) -> AppResponse {
        eventually(&format!("{} answers {request:?} finally", self.name), async || {
            let reply = send(request.try_clone().unwrap()).await;
            (!matches!(reply.code().as_str(), "in_progress" | "unavailable" | "outcome_unknown")).then_some(reply)
        })
        .await
    }

    pub async fn pay(&self, order: &str, query: &str) -> AppResponse {
        self.until_final(self.payment(order, query)).await
    }

    pub async fn wait_for_charge(&self, order: &str) {
        eventually(&format!("{} charges {order}", self.name), async || (self.bank.charges(order) > 0).then_some(()))
            .await;
    }

    #[track_caller]
    pub fn expect(&self, reply: &AppResponse, status: u16, code: &str) {
        let body = String::from_utf8_lossy(&reply.body[..reply.body.len().min(1_000)]);
        assert_eq!((reply.status, reply.code().as_str()), (status, code), "{}: {body}", self.name);
    }

    #[track_caller]
    pub fn expect_charges(&self, order: &str, count: usize) {
        assert_eq!(self.bank.charges(order), count, "{}: the charges of {order}", self.name);
    }
}

impl Drop for App {
    fn drop(&mut self) {
        let Some((server, log)) = &self.server else { return };
        if let Some(group) = server.id().and_then(|id| Pid::from_raw(id as i32)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        if std::thread::panicking() {
            println!("--- the log of {}\n{}", self.name, fs::read_to_string(log).unwrap_or_default());
        }
    }
}

pub async fn send(request: RequestBuilder) -> AppResponse {
    let response = request.send().await.unwrap();
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    AppResponse { status, headers, body: response.bytes().await.unwrap().into() }
}

impl AppResponse {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the error code, or an empty string if the response is not an error.
    pub fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }
}
