//! Signatures that stand within a webhook's JSON, as those of Adyen and Mailgun do.
//!
//! A signature is emptied before its event is stored, and made anew for each attempt. Only its own values are replaced,
//! so all other bytes reach the upstream as they came.

use hyper::http::HeaderMap;
use onceward_core::sha256::Sha256;
use serde::Deserialize;
use serde_json::value::RawValue;
use subtle::ConstantTimeEq;

use crate::{
    scheme::{Encoding, SchemeKey, SigningScheme, SpecialProvider},
    signature::VerifyError,
};

/// The length of Mailgun's tokens.
const TOKEN_CHARS: usize = 50;

/// The signed values of a body, which borrow from it.
pub struct BodySignature<'b> {
    body: &'b [u8],
    signed: Signed<'b>,
}

enum Signed<'b> {
    Adyen(Vec<AdyenItem<'b>>),
    Mailgun(MailgunSignature<'b>),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AdyenBody<'b> {
    #[serde(borrow)]
    notification_items: Vec<AdyenWrapper<'b>>,
}

#[derive(Deserialize)]
struct AdyenWrapper<'b> {
    #[serde(borrow, rename = "NotificationRequestItem")]
    item: AdyenItem<'b>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AdyenItem<'b> {
    psp_reference: Option<String>,
    original_reference: Option<String>,
    merchant_account_code: Option<String>,
    merchant_reference: Option<String>,
    #[serde(default)]
    amount: AdyenAmount,
    event_code: String,
    success: String,
    #[serde(borrow)]
    event_date: Option<&'b RawValue>,
    #[serde(borrow)]
    additional_data: AdyenData<'b>,
}

#[derive(Default, Deserialize)]
struct AdyenAmount {
    value: Option<i64>,
    currency: Option<String>,
}

#[derive(Deserialize)]
struct AdyenData<'b> {
    #[serde(borrow, rename = "hmacSignature")]
    signature: &'b RawValue,
}

#[derive(Deserialize)]
struct MailgunBody<'b> {
    #[serde(borrow)]
    signature: MailgunSignature<'b>,
}

#[derive(Deserialize)]
struct MailgunSignature<'b> {
    #[serde(borrow)]
    timestamp: &'b RawValue,
    #[serde(borrow)]
    token: &'b RawValue,
    #[serde(borrow)]
    signature: &'b RawValue,
    /// A subaccount's event is also signed with the key of its primary account.
    #[serde(borrow, rename = "parent-signature")]
    parent_signature: Option<&'b RawValue>,
}

impl SigningScheme {
    /// Returns whether the signature of a request with these headers is in its body.
    pub fn signs_in_body(&self, headers: &HeaderMap) -> bool {
        matches!(self.special, Some(SpecialProvider::Adyen | SpecialProvider::Mailgun))
            && !self.signature_header.iter().any(|name| headers.contains_key(name))
    }

    pub fn parse_body_signature<'b>(&self, body: &'b [u8]) -> Result<BodySignature<'b>, VerifyError> {
        let (signed, expected) = if self.special == Some(SpecialProvider::Adyen) {
            let items = serde_json::from_slice::<AdyenBody<'_>>(body).ok().map(|it| it.notification_items);
            let items = items.filter(|items| !items.is_empty()).map(|items| items.into_iter().map(|it| it.item));
            (items.map(|items| Signed::Adyen(items.collect())), "additionalData.hmacSignature in each item")
        } else {
            let parsed = serde_json::from_slice::<MailgunBody<'_>>(body).ok();
            (parsed.map(|it| Signed::Mailgun(it.signature)), "a signature, its timestamp and its token")
        };
        let signed = signed.ok_or_else(|| VerifyError::Header(format!("the body must be JSON with {expected}")))?;
        Ok(BodySignature { body, signed })
    }
}

impl BodySignature<'_> {
    /// Returns the indexes of the keys that have signed the body.
    pub fn verify(&self, scheme: &SigningScheme, keys: &[SchemeKey], now_s: u64) -> Result<Vec<usize>, VerifyError> {
        let fits = |signature: &RawValue, expected: &[u8]| {
            scheme.encoding.decode(&text_of(signature)).is_some_and(|signature| signature.ct_eq(expected).into())
        };
        let has_signed = |key: &SchemeKey| match &self.signed {
            Signed::Adyen(items) => {
                items.iter().all(|item| fits(item.additional_data.signature, &key.hmac(item.signed_text().as_bytes())))
            }
            Signed::Mailgun(given) => {
                let expected = key.hmac((text_of(given.timestamp) + &text_of(given.token)).as_bytes());
                given.signatures().any(|signature| fits(signature, &expected))
            }
        };
        let matching = Vec::from_iter((0..keys.len()).filter(|number| has_signed(&keys[*number])));
        if matching.is_empty() {
            return Err(VerifyError::Secret("the signature fits none of the route's secrets".to_owned()));
        }
        if let Signed::Mailgun(given) = &self.signed {
            scheme.check_time(text_of(given.timestamp).parse().unwrap_or(0), now_s)?;
        }
        Ok(matching)
    }

    /// Returns the event's id.
    ///
    /// Adyen sends news of a payment in copies whose signed fields are equal, so only its dates and signatures may differ in
    /// a duplicate. Mailgun signs nothing of the event, so its token must be good for one event only.
    pub fn event_id(&self) -> String {
        match &self.signed {
            Signed::Adyen(items) => {
                let varying =
                    items.iter().flat_map(|it| it.event_date.into_iter().chain([it.additional_data.signature]));
                let mut rest = self.replaced(varying.map(|value| (value, String::new())).collect());
                if let Ok(mut json) = serde_json::from_slice::<serde_json::Value>(&rest) {
                    json.sort_all_objects();
                    rest = json.to_string().into_bytes();
                }
                let reference = items[0].psp_reference.as_deref().unwrap_or_default();
                format!("{reference}-{}", hex::encode(&Sha256::hash_parts([&rest[..]])[..16]))
            }
            // The signed text has no separator, but the tolerance leaves the timestamp only one possible end.
            Signed::Mailgun(given) => text_of(given.token),
        }
    }

    /// Returns the body with empty values in place of its signatures and their time.
    pub fn cleared(&self) -> Vec<u8> {
        let values = match &self.signed {
            Signed::Adyen(items) => Vec::from_iter(items.iter().map(|item| item.additional_data.signature)),
            Signed::Mailgun(given) => Vec::from_iter(given.signatures().chain([given.timestamp])),
        };
        self.replaced(values.into_iter().map(|value| (value, String::new())).collect())
    }

    pub fn signed_anew(&self, key: &SchemeKey, now_s: u64) -> Vec<u8> {
        self.replaced(match &self.signed {
            Signed::Adyen(items) => Vec::from_iter(items.iter().map(|item| {
                (item.additional_data.signature, Encoding::Base64.encode(&key.hmac(item.signed_text().as_bytes())))
            })),
            Signed::Mailgun(given) => {
                // Apps ignore a token that they have seen, so each attempt gets its own.
                let timestamp = now_s.to_string();
                let token =
                    hex::encode(Sha256::hash_parts([timestamp.as_bytes(), self.body]))[..TOKEN_CHARS].to_owned();
                let signature = hex::encode(key.hmac(format!("{timestamp}{token}").as_bytes()));
                let signatures = given.signatures().map(|value| (value, signature.clone()));
                signatures.chain([(given.timestamp, timestamp), (given.token, token)]).collect()
            }
        })
    }

    /// Returns the body with strings in place of some of its values. The strings need no escapes.
    fn replaced(&self, mut values: Vec<(&RawValue, String)>) -> Vec<u8> {
        let start_of = |value: &RawValue| value.get().as_ptr().addr() - self.body.as_ptr().addr();
        values.sort_by_key(|(value, _)| start_of(value));
        let (mut edited, mut copied) = (Vec::with_capacity(self.body.len()), 0);
        for (value, text) in values {
            edited.extend(&self.body[copied..start_of(value)]);
            edited.extend(format!("\"{text}\"").bytes());
            copied = start_of(value) + value.get().len();
        }
        edited.extend(&self.body[copied..]);
        edited
    }
}

impl AdyenItem<'_> {
    fn signed_text(&self) -> String {
        let value = self.amount.value.map(|value| value.to_string());
        let (references, amount) = (
            [&self.psp_reference, &self.original_reference, &self.merchant_account_code, &self.merchant_reference],
            [&value, &self.amount.currency],
        );
        let optional = references.into_iter().chain(amount).map(|it| it.as_deref().unwrap_or_default());
        Vec::from_iter(optional.chain([self.event_code.as_str(), &self.success])).join(":")
    }
}

impl<'b> MailgunSignature<'b> {
    fn signatures(&self) -> impl Iterator<Item = &'b RawValue> {
        [self.signature].into_iter().chain(self.parent_signature)
    }
}

/// Returns a JSON string's text, or any other value as it is written.
fn text_of(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}
