//! `/docs` shows the node's OpenAPI document in Swagger UI. The page itself contains no data, so only the calls that it
//! makes need an API token.

use axum::{
    http::header::{CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS},
    response::IntoResponse,
    routing::get,
};
use maud::{DOCTYPE, html};
use onceward_http::{PageRouter, Routes, audit::AuditMode::Unaudited};

use crate::page::{self, REFERENCE, REFERENCE_STYLE, VIEWER, VIEWER_STYLE};

const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; \
                      form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

pub fn routes() -> Routes {
    PageRouter::default()
        .route("/docs", get(swagger_ui_page), Unaudited)
        .route("/docs/", get(swagger_ui_page), Unaudited)
        .route("/docs/assets/{file}", get(page::serve_asset), Unaudited)
        .with_state(())
}

async fn swagger_ui_page() -> impl IntoResponse {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "API reference · Onceward" }
                link rel="icon" href="data:,";
                @for file in [VIEWER_STYLE, REFERENCE_STYLE] { link rel="stylesheet" href={ "/docs/assets/" (file) }; }
                @for file in [VIEWER, REFERENCE] { script defer src={ "/docs/assets/" (file) } {} }
            }
            body {
                header { a href="/console" { "Console" } span { "The calls that you try here are real." } }
                main {
                    form #token hidden {
                        label { "A token of this cluster " input type="password" name="token" required; }
                        button { "Open" }
                    }
                    p #problem role="alert" {}
                    noscript { "This page needs JavaScript. The document is at /openapi.json." }
                    div #viewer {}
                }
            }
        }
    };
    ([(CONTENT_SECURITY_POLICY, CSP), (X_CONTENT_TYPE_OPTIONS, "nosniff")], page)
}
