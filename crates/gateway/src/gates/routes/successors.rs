//! The member `successors` of a route's `receive`, and what a route remembers of the secrets that a write removes.

use onceward_core::{
    format::Capability,
    gates::{
        Pattern, ReceiveSpec, RouteSpec,
        bounds::{RETIRED_MAX, SECRETS_MAX},
    },
};
use onceward_http::json::{Elements, Field, Object, object};
use serde::Serialize;
use utoipa::ToSchema;

use super::{body::Reader, receive::Secrets};
use crate::gates::receiving::{Fingerprints, reveal, unique};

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

impl Reader<'_> {
    pub(super) fn successors(
        &mut self,
        at: &str,
        field: Field<Elements<Object<SuccessorBody>, SECRETS_MAX>>,
        spec: &mut ReceiveSpec,
    ) {
        let list = self.optional(field, at, "a list of objects with secret and successor");
        for (at, SuccessorBody { secret, successor }) in self.objects(list, at) {
            let secret = self.one_of_secrets(&format!("{at}.secret"), secret, spec);
            let successor = self.one_of_secrets(&format!("{at}.successor"), successor, spec);
            spec.succession.named.extend(secret.zip(successor));
        }
    }

    /// Gives each route what it remembers of the secrets of the stored routes that it comes from.
    pub(super) fn remember_secrets(&self, routes: &mut [RouteSpec]) {
        let Secrets { vault, stored, masks, format } = self.secrets;
        let Some((stored, key)) = stored.zip(masks.0).filter(|_| format.has(Capability::SubscriberSecrets)) else {
            return;
        };
        let receiving = |routes: &[RouteSpec]| -> Vec<Receiving> {
            let read = |route: &RouteSpec| {
                let spec = route.receive.as_deref()?;
                let secrets = Fingerprints::of(spec, vault, key)?;
                Some(Receiving { path: route.path.clone(), spec: spec.clone(), secrets })
            };
            routes.iter().filter_map(read).collect()
        };
        let write = Write { stored: receiving(&stored.routes), written: receiving(routes) };
        for route in routes {
            if let Some((own, spec)) = at(&write.written, &route.path).zip(route.receive.as_mut()) {
                (spec.succession.retired, spec.succession.split_off) = (write.retired(own), write.split_off(own));
            }
        }
    }

    /// Returns the index of a secret among those of the route.
    fn one_of_secrets(&mut self, at: &str, field: Field<String>, spec: &ReceiveSpec) -> Option<usize> {
        let (text, vault) = (self.required(field, at, "one of secrets, or its mask")?, self.secrets.vault);
        let clear = reveal(vault, &self.secret(at, &text, None)?);
        let found = spec.secrets.iter().position(|secret| reveal(vault, secret) == clear);
        self.read(at, found.ok_or("must be one of the route's secrets, or the mask of one"))
    }
}

/// The receiving routes of a gate before and after a write.
struct Write {
    stored: Vec<Receiving>,
    written: Vec<Receiving>,
}

struct Receiving {
    path: Pattern,
    spec: ReceiveSpec,
    secrets: Fingerprints,
}

fn at<'r>(routes: &'r [Receiving], path: &Pattern) -> Option<&'r Receiving> {
    routes.iter().find(|route| route.path == *path)
}

impl Write {
    /// Returns the stored routes with this one's path or inbox, those that were merged into it, and the one that it is
    /// split off from.
    fn formers(&self, own: &Receiving) -> impl Iterator<Item = &Receiving> {
        let is_new = at(&self.stored, &own.path).is_none();
        self.stored.iter().filter(move |Receiving { path, spec, .. }| {
            let is_merged = at(&self.written, path).is_none() && own.path.covers(path);
            *path == own.path || spec.inbox == own.spec.inbox || is_merged || is_new && path.covers(&own.path)
        })
    }

    /// Returns the secrets that a route lacks, and that led to one of its own. A secret that had different successors
    /// has none.
    fn retired(&self, route: &Receiving) -> Vec<(u32, usize)> {
        let (own, mut found) = (&route.secrets, Vec::<(u32, usize)>::new());
        for Receiving { secrets: before, .. } in self.formers(route) {
            for &(secret, _) in before.successors.iter().filter(|(secret, _)| own.number_of(*secret).is_none()) {
                let pair = before.line(secret).find_map(|next| own.number_of(next)).map(|next| (secret, next));
                found.extend(pair.filter(|pair| !found.contains(pair)));
            }
        }
        let is_certain = |(secret, _): &(u32, usize)| found.iter().filter(|(other, _)| other == secret).count() == 1;
        found.iter().copied().filter(is_certain).take(RETIRED_MAX).collect()
    }

    /// Returns the secrets of a route that another one has got, now or earlier.
    fn split_off(&self, own: &Receiving) -> Vec<u32> {
        let is_taken = |secret: &&u32| {
            let has_it = |route: &Receiving| route.secrets.present.contains(secret);
            let mut others = self.written.iter().filter(|other| other.path != own.path);
            others.any(|other| has_it(other) && !at(&self.stored, &other.path).is_some_and(has_it))
        };
        let taken = self.formers(own).flat_map(|former| &former.secrets.present).filter(is_taken);
        let earlier = self.formers(own).flat_map(|former| &former.spec.succession.split_off);
        unique(taken.chain(earlier).copied()).into_iter().take(RETIRED_MAX).collect()
    }
}
