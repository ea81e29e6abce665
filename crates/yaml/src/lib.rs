//! Parses hand-written YAML, and JSON as a subset of it.
//!
//! - [`YamlNode`]: a document as a tree with line numbers, for configuration
//! - [`to_json`]: converts a large document to JSON text
//! - [`aliases`]: the limit on the expansion of aliases

pub mod aliases;
mod json;
mod mistakes;
mod tree;

pub use json::{compact, to_json};
pub use mistakes::find_no_break_space;
use serde_saphyr::{Options, options::NonFiniteFloatPolicy};
pub use tree::{NodeContent, Scalar, SyntaxError, YamlNode};

/// The most keys and values in a document. Real documents have at most one per 20 bytes.
const NODES_MAX: usize = 1_000_000;

/// Returns the parser options for `text`, or an error if its aliases would expand beyond the limits.
fn parser_options(text: &str, depth_max: usize) -> Result<Options, String> {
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
    options.budget.iter().try_for_each(|budget| aliases::check_expanded_size(text, budget))?;
    Ok(options)
}
