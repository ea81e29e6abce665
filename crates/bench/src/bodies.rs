//! Generates bodies for responses and messages. They are JSON invoices, so they compress like real API responses.

use std::sync::LazyLock;

use serde_json::json;

use crate::{idempotency::random_text, keys::Xorshift};

const LINES: u32 = 1 << 14;
const ID: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const EMPTY: &str = r#"{"lines":[],"id":""}"#;

/// Pregenerated invoice lines, each in plain and in escaped form. They are built once, because the load generator
/// shares its cores with the system under test.
static INVOICE_LINES: LazyLock<Vec<[String; 2]>> =
    LazyLock::new(|| (0..LINES).map(line_item_json).map(|line| [line.clone(), line.replace('"', "\\\"")]).collect());

fn line_item_json(number: u32) -> String {
    let mut draw = Xorshift::new(u64::from(number));
    let (currency, start) =
        (["usd", "eur", "gbp"][draw.next_below(3) as usize], 1_700_000_000 + draw.next_below(1 << 25));
    let line = json!({
        "id": format!("il_{}", random_text(number, 24, ID)),
        "object": "line_item",
        "amount": draw.next_below(100_000),
        "currency": currency,
        "description": random_text(LINES + number, 20, b"etaoin shrdlu "),
        "discountable": draw.next_below(2) == 0,
        "metadata": {},
        "period": {"start": start, "end": start + 2_592_000},
        "price": {"id": format!("price_{}", random_text(draw.next_below(20), 24, ID)), "type": "recurring"},
        "quantity": 1 + draw.next_below(20),
    });
    line.to_string()
}

/// Returns a deterministic body, escaped for use in a JSON string. Unescaped, it is exactly `bytes` long.
pub fn escaped_invoice(number: u32, bytes: usize) -> String {
    if bytes < EMPTY.len() { random_text(number, bytes, ID) } else { invoice(number, bytes, true) }
}

/// Returns the same invoice as [`escaped_invoice`], but as plain JSON.
pub fn plain_invoice(number: u32, bytes: usize) -> String {
    invoice(number, bytes, false)
}

fn invoice(number: u32, bytes: usize, is_escaped: bool) -> String {
    let (mut left, mut draw, mut lines) =
        (bytes.saturating_sub(EMPTY.len()), Xorshift::new(u64::from(number)), Vec::new());
    loop {
        let [plain, escaped] = &INVOICE_LINES[draw.next_below(LINES) as usize];
        let Some(rest) = left.checked_sub(plain.len() + usize::from(!lines.is_empty())) else { break };
        lines.push(if is_escaped { escaped } else { plain }.as_str());
        left = rest;
    }
    let q = if is_escaped { "\\\"" } else { "\"" };
    format!("{{{q}lines{q}:[{}],{q}id{q}:{q}{}{q}}}", lines.join(","), random_text(number, left, ID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_is_valid_json_of_exactly_the_requested_size() {
        for bytes in [EMPTY.len(), 100, 10_000, 256 << 10] {
            let body: String = serde_json::from_str(&format!("\"{}\"", escaped_invoice(7, bytes))).unwrap();
            assert_eq!(body.len(), bytes);
            serde_json::from_str::<serde_json::Value>(&body).unwrap();
        }
    }
}
