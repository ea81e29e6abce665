//! Parses `receive.successors`, which says which webhook secret replaces which during a rotation.

use onceward_core::gates::{ReceiveSpec, bounds::SECRETS_MAX};
use onceward_http::json::{BoundedList, Field, Object, object};
use serde::Serialize;
use utoipa::ToSchema;

use super::body::GateParser;
use crate::receiving::signer::decrypt_secret;

#[derive(ToSchema)]
#[schema(as = GateSuccessor)]
pub struct SuccessorBody {
    /// One of `secrets`, or its mask.
    #[schema(value_type = String)]
    secret: Field<String>,
    /// Another one of `secrets`, or its mask.
    #[schema(value_type = String)]
    successor: Field<String>,
}

object!(SuccessorBody { secret, successor });

#[derive(Serialize, ToSchema)]
#[schema(as = GateSuccessorOut)]
pub struct SuccessorOut {
    /// A mask.
    pub secret: String,
    /// A mask.
    pub successor: String,
}

impl GateParser<'_> {
    pub(super) fn parse_successors(
        &mut self,
        at: &str,
        field: Field<BoundedList<Object<SuccessorBody>, SECRETS_MAX>>,
        spec: &mut ReceiveSpec,
    ) {
        let list = self.optional(field, at, "a list of objects with secret and successor");
        for (at, SuccessorBody { secret, successor }) in self.object_list(list, at) {
            let secret = self.secret_index(&format!("{at}.secret"), secret, spec);
            let successor = self.secret_index(&format!("{at}.successor"), successor, spec);
            spec.succession.named.extend(secret.zip(successor));
        }
    }

    /// Reads a secret or its mask, and returns its index among the route's secrets.
    fn secret_index(&mut self, at: &str, field: Field<String>, spec: &ReceiveSpec) -> Option<usize> {
        let (text, vault) = (self.required(field, at, "one of secrets, or its mask")?, self.secrets.vault);
        let clear = decrypt_secret(vault, &self.parse_secret(at, &text, None)?);
        let found = spec.secrets.iter().position(|secret| decrypt_secret(vault, secret) == clear);
        self.ok_or_record_error(at, found.ok_or("must be one of the route's secrets, or the mask of one"))
    }
}
