//! Protection against YAML alias bombs. The parser has its own limit, but uses over 100 MiB before it reaches that. So
//! the expanded size is computed first, without expanding anything.

use std::collections::HashMap;

use serde_saphyr::{
    Budget,
    granit_parser::{Event, Parser},
};

#[derive(Debug, Clone, Copy, Default)]
struct ExpandedSize {
    nodes: usize,
    bytes: usize,
}

/// Rejects a document that would exceed `budget` with its aliases expanded. Other errors are left to the parser.
pub fn check_expanded_size(text: &str, budget: &Budget) -> Result<(), String> {
    let (mut total, mut anchors) = (ExpandedSize::default(), HashMap::new());
    // A stack of the open lists and mappings, each with its anchor and the total size before it began.
    let mut open = Vec::new();
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let added = match event {
            Event::Alias { anchor_id, .. } => anchors.get(&anchor_id).copied().unwrap_or_default(),
            Event::Scalar { value, anchor_id, .. } => {
                let size = ExpandedSize { nodes: 1, bytes: value.len() };
                anchors.insert(anchor_id, size);
                size
            }
            Event::SequenceStart { anchor_id, .. } | Event::MappingStart { anchor_id, .. } => {
                open.push((anchor_id, total));
                ExpandedSize { nodes: 1, bytes: 0 }
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let (anchor_id, before) = open.pop().unwrap_or_default();
                anchors.insert(
                    anchor_id,
                    ExpandedSize { nodes: total.nodes - before.nodes, bytes: total.bytes - before.bytes },
                );
                continue;
            }
            Event::DocumentStart { .. } => {
                total = ExpandedSize::default();
                continue;
            }
            _ => continue,
        };
        total = ExpandedSize { nodes: total.nodes + added.nodes, bytes: total.bytes + added.bytes };
        let (nodes_max, bytes_max) = (budget.max_nodes, budget.max_total_scalar_bytes);
        if total.nodes > nodes_max || total.bytes > bytes_max {
            return Err(format!(
                "with its aliases written out, the document has more than {nodes_max} keys and values or {bytes_max} bytes, \
                 at line {}",
                span.start.line()
            ));
        }
    }
    Ok(())
}
