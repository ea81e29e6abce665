//! The webhook message that notifies an account of a payment. Onceward publishes it atomically with the completion of
//! the payment's key, so neither exists without the other.
//!
//! The message depends only on the stored response. So it is the same, whichever attempt completes the key.

use onceward_client::StoredResponse;
use serde_json::{Value, json};

/// Returns the message for a response, or `None` if no payment was made. Then only the client gets a response.
pub fn for_response(response: &StoredResponse) -> Option<Value> {
    if response.status != 201 {
        return None;
    }
    let payment: Value = serde_json::from_str(&response.body).ok()?;
    Some(json!({
        "eventType": "payment.created",
        // Events with the same id are published only once, even by different attempts.
        "eventId": payment["id"],
        "payload": { "type": "payment.created", "data": payment },
    }))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    #[test]
    fn a_payment_is_told_with_its_own_id_and_a_refusal_is_not() {
        let body = json!({ "id": "pay_1", "amount_cents": 100 });
        let paid = StoredResponse::new(StatusCode::CREATED.as_u16(), "application/json", body.to_string());
        let message = for_response(&paid).unwrap();
        assert_eq!((&message["eventId"], &message["payload"]["data"]), (&json!("pay_1"), &body));
        assert_eq!(for_response(&paid), Some(message), "always the same");
        let declined =
            StoredResponse::new(StatusCode::PAYMENT_REQUIRED.as_u16(), "application/problem+json", "{}".into());
        assert_eq!(for_response(&declined), None);
    }
}
