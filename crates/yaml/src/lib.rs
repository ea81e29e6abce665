//! Reads the YAML that people write. JSON is read in the same way.
//!
//! - [`Node`]: a document as a tree whose values know their lines, for configuration
//! - [`to_json`]: a large document as JSON text
//! - [`aliases`]: the limit on what aliases expand to

pub mod aliases;
mod json;
mod slips;
mod tree;

pub use json::{compact, to_json};
use serde_saphyr::{Options, options::NonFiniteFloatPolicy};
pub use slips::no_break_space;
pub use tree::{Content, Node, Scalar, SyntaxError};

/// Keys and values. Real documents have one for every 20 bytes or more.
const NODES_MAX: usize = 1_000_000;

/// Returns the options for reading a text, unless its aliases expand to too much.
fn options_for(text: &str, depth_max: usize) -> Result<Options, String> {
    let options = serde_saphyr::options! {
        // In YAML 1.2, `NO` and `on` are strings.
        strict_booleans: true,
        // A phone number like 0612 keeps its zero.
        leading_zero_numbers_as_strings: true,
        non_finite_float_policy: NonFiniteFloatPolicy::AsString,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: depth_max,
            max_nodes: NODES_MAX,
            max_events: 2 * NODES_MAX,
            enforce_alias_anchor_ratio: false,
        },
    };
    options.budget.iter().try_for_each(|budget| aliases::check(text, budget))?;
    Ok(options)
}
