//! Finds what a policy's form asks about before it saves: what the write would take away, and the API's hazards.

use std::hash::{DefaultHasher, Hash, Hasher};

use onceward_core::limits::{Override, Policy, PolicySpec};
use onceward_http::{json::truncate_for_error, problem::Problem};
use onceward_services::{Services, hazards, lost_counts};
use tokio::time::Instant;

use super::labels::in_form_words;
use crate::page::usage::limit_text;

/// The risks of a write, with a sentence for each.
pub struct Risks(pub Vec<String>);

impl Risks {
    pub async fn of_write(
        services: &Services,
        before: Option<&Policy>,
        after: &Policy,
        deadline: Instant,
    ) -> Result<Risks, Problem> {
        let mut all = match before {
            Some(before) => losses(&before.spec, &after.spec),
            None => hazards::of_keys(services, None, after, deadline).await?,
        };
        all.extend(hazards::of_policy_at_gates(services, before, after).iter().map(|text| in_form_words(text)));
        Ok(Risks(all))
    }

    /// Returns the value that confirms exactly these risks, so that the form asks again if they have changed.
    pub fn confirmation(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        format!("{:x}", hasher.finish())
    }

    pub fn are_confirmed_by(&self, confirmation: &str) -> bool {
        self.0.is_empty() || confirmation == self.confirmation()
    }
}

fn losses(before: &PolicySpec, after: &PolicySpec) -> Vec<String> {
    let counts = lost_counts::describe_counts_lost_by_edit(before, after).map(|(_, it)| format!("this loses {it}"));
    let own_limits = before.overrides.iter().filter_map(|(key, own)| lost_own_limit(before, after, key, *own));
    removed_plans(before, after).into_iter().chain(counts).chain(own_limits).collect()
}

/// Describes the plans that an edit removes. Any of them may be in use, because a check that names a plan leaves no
/// lasting trace.
fn removed_plans(before: &PolicySpec, after: &PolicySpec) -> Option<String> {
    let removed = Vec::from_iter(before.plans.keys().filter(|plan| !after.plans.contains_key(*plan)).cloned());
    let fate = if after.denies_default { "are denied" } else { "get the default limit" };
    (!removed.is_empty()).then(|| {
        format!(
            "this removes or renames {}. Customers who have such a plan, by an assignment or because a check or a gate \
             names it, {fate}. To keep them, add the new plan, move them to it, and remove the old one afterwards",
            removed.join(", ")
        )
    })
}

fn lost_own_limit(before: &PolicySpec, after: &PolicySpec, key: &str, own: Override) -> Option<String> {
    let fate = match after.overrides.get(key) {
        _ if own == Override::Deny => return None,
        None | Some(Override::Deny) => {
            "Denying it deletes that limit, and allowing it again doesn't bring it back".into()
        }
        Some(new) if *new != own => format!("With this algorithm, that becomes {}", limit_text(after, *new)),
        _ if after.exempt.contains(key) && !before.exempt.contains(key) => "While it is exempt, it has no limit".into(),
        _ => return None,
    };
    Some(format!("the key {:?} has its own limit of {}. {fate}", truncate_for_error(key), limit_text(before, own)))
}
