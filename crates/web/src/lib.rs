//! The web pages that every node serves: the console for operators, the portal for their customers, and the API
//! reference.
//!
//! The pages call the same functions as the API's handlers, so their validation, effects and logging are the same.

mod console;
mod page;
mod portal;
mod reference;
mod slowed_endpoints;

use std::sync::Arc;

pub use console::Console;
use onceward_http::Routes;

pub fn routes(console: &Arc<Console>) -> Routes {
    console::page_routes()
        .with_state(console.clone())
        .merge(portal::page_routes().with_state(console.services.clone()))
        .merge(reference::routes())
}
