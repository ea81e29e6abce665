//! The pages that every node serves: the console for operators, and the portal for their customers.
//!
//! The pages call the same functions as the API's handlers, so they check, do and log the same.

mod console;
mod page;
mod portal;

use std::sync::Arc;

pub use console::Console;
use onceward_http::Routes;

pub fn routes(console: &Arc<Console>) -> Routes {
    console::pages().with_state(console.clone()).merge(portal::pages().with_state(console.api.clone()))
}
