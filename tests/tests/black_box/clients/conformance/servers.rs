//! Starts the application that has the table's routes: with each adapter, and without middleware behind gates.

use std::path::Path;

use onceward_tests::cluster::Cluster;
use serde_json::{Map, Value, json};
use tokio::process::Command;

use super::{axum_app, table::Table};
use crate::clients::{
    apps::{App, GUNICORN_WITH_THREADS, UVICORN},
    go, node, python, urls,
};

/// `asgi`, `wsgi`, `django` and `django-asgi` have app-wide middleware. The other applications in Python have the
/// dependencies or decorators for single routes.
pub const NAMES: [&str; 16] = [
    "gate",
    "asgi",
    "fastapi",
    "wsgi",
    "flask",
    "django",
    "django-asgi",
    "django-views",
    "express",
    "fastify",
    "hono",
    "fetch",
    "go",
    "gin",
    "echo",
    "axum",
];

/// Returns the names by which the table's exceptions mean this application.
pub fn labels(name: &'static str) -> Vec<&'static str> {
    match name {
        "asgi" | "fastapi" | "django-asgi" => vec![name, "python"],
        "wsgi" | "flask" => vec![name, "python", "joins-headers"],
        "django" | "django-views" => vec![name, "python", "joins-headers", "django-wsgi"],
        "hono" | "fetch" => vec![name, "joins-headers"],
        "go" | "gin" | "echo" => vec![name, "golang"],
        _ => vec![name],
    }
}

/// Starts an application. The port of `gate` is that of its upstream.
pub async fn start(name: &'static str, cluster: &Cluster, table: &Table, javascript: &Path) -> App {
    let (app, nodes) = (App::new(name).await, urls(cluster));
    let in_python = |server: &str| {
        let server = server.replace("PORT", &app.port.to_string());
        python(cluster, server.split(' ').chain(["conformance:app"]))
    };
    let mut command = match name {
        "gate" => {
            put_gates(cluster, table, app.port).await;
            return axum_app::serve(app, table, None).await;
        }
        "axum" => return axum_app::serve(app, table, Some(nodes)).await,
        "asgi" | "fastapi" | "django-asgi" => in_python(UVICORN),
        "wsgi" | "flask" | "django" | "django-views" => {
            in_python(&format!("{GUNICORN_WITH_THREADS} --limit-request-field_size 16000"))
        }
        // Each gets its own file, because they are built at the same time.
        "go" | "gin" | "echo" => Command::new(go::build("conformance", &cluster.dir().join(name)).await),
        _ => node(cluster, javascript, ["apps/conformance.mjs"]),
    };
    let setups: Map<_, _> = table.setups.iter().map(|(name, setup)| (name.clone(), json!(setup.layers))).collect();
    command.env("SETUPS", Value::Object(setups).to_string()).env("ONCEWARD_PROXIES", "1");
    app.run(command, cluster, &nodes).await
}

/// Stores a gate for each setup that has one. The setup's name is the gate's host.
async fn put_gates(cluster: &Cluster, table: &Table, upstream_port: u16) {
    for (name, setup) in &table.setups {
        let Some(mut route) = setup.gate.clone() else { continue };
        route.insert("path".into(), "/**".into());
        let mut gate = json!({ "hosts": [name], "upstream": format!("http://127.0.0.1:{upstream_port}") });
        if route.contains_key("idempotency") || json!(route).to_string().contains("{account}") {
            gate["account"] = "{header.x-user}".into();
        }
        gate["routes"] = json!([route]);
        gate.as_object_mut().unwrap().extend(setup.gate_fields.clone());
        cluster.api(1).put_until_in_force(&format!("/v1/gates/{name}"), &gate).await;
    }
}
