//! Rewrites what the API says about a policy in the words of its form.

use onceward_core::limits::FieldError;
use onceward_http::problem::Problem;

/// The form's label for each of the API's fields.
const LABELS: [(&str, &str); 17] = [
    ("algorithm", "Algorithm"),
    ("default", "Keys without a plan"),
    ("rate", "Rate"),
    ("burst", "Burst"),
    ("overage", "Overage"),
    ("limit", "Concurrent requests"),
    ("shadow", "Beyond the limit"),
    ("ban_ms", "Ban"),
    ("time_zone", "Time zone"),
    ("notify_at", "Notify at"),
    ("notify_below", "Low credits"),
    ("keep_periods", "Periods to keep"),
    ("plans", "Plans"),
    ("exempt", "Exempt keys"),
    ("overrides", "Denied keys"),
    ("on_unavailable", "While a shard is unavailable"),
    ("name", "Name"),
];

/// Returns the label of a field, or the name itself if the form lacks that field.
pub fn label(field: &str) -> &str {
    LABELS.iter().find(|(name, _)| *name == field).map_or(field, |(_, label)| label)
}

/// Rewrites a problem of the API for the form.
pub fn problem_in_form_words(problem: Problem) -> Problem {
    let detail = match problem.errors.is_empty() {
        true => in_form_words(&problem.detail),
        false => Vec::from_iter(problem.errors.iter().map(describe_error)).join(". "),
    };
    Problem { detail, ..problem }
}

fn describe_error(FieldError { field, message }: &FieldError) -> String {
    let message = match field.as_str() {
        "default" => "to deny them, add a plan with a limit".to_owned(),
        "on_unavailable" => "this algorithm can only allow or deny all requests".to_owned(),
        _ => in_form_words(message),
    };
    // A field is a name, an entry like `exempt[3]` or `plans["pro"]`, or a member of one, like `plans["pro"].rate`.
    let (list, rest) = field.split_once('[').unwrap_or((field.as_str(), ""));
    let (entry, member) = rest.rsplit_once(']').unwrap_or_default();
    let subject = match (list, member.trim_start_matches('.')) {
        _ if !entry.starts_with('"') => label(list).to_owned(),
        ("plans", "") => format!("The plan {entry}"),
        ("plans", "rate" | "limit") => format!("Limit of the plan {entry}"),
        ("plans", member) => format!("{} of the plan {entry}", label(member)),
        (_, "") => format!("{}, at {entry}", label(list)),
        _ => format!("The override of the key {entry}, which only the API and the command line can edit,"),
    };
    let has_verb = ["is ", "must ", "has ", "can't "].iter().any(|verb| message.starts_with(verb));
    if has_verb { format!("{subject} {message}") } else { format!("{}: {message}", subject.trim_end_matches(',')) }
}

/// Replaces the API's names in a sentence. What stands in quotes is the user's text or a command, and stays.
pub fn in_form_words(text: &str) -> String {
    let text = text.replace("give it the override \"deny\"", "add it to “Denied keys”");
    let (mut quote, mut is_escaped) = (None, false);
    let rewrite = |word: &str| {
        let name = word.trim_end_matches([' ', ',', ';', ':']);
        let replacement = match name {
            _ if quote.is_some() => None,
            "token_bucket" | "sliding_window" | "sliding_window's" => Some(name.replace('_', " ")),
            _ => (name.contains('_') && label(name) != name).then(|| format!("“{}”", label(name))),
        };
        for letter in word.chars() {
            match letter {
                '"' | '`' if quote.is_none() => quote = Some(letter),
                _ if quote == Some(letter) && !is_escaped => quote = None,
                _ => {}
            }
            is_escaped = letter == '\\' && !is_escaped;
        }
        replacement.map_or_else(|| word.to_owned(), |new| new + &word[name.len()..])
    };
    text.split_inclusive(' ').map(rewrite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_replaced_only_outside_of_quotes() {
        let quoted = r#""a \" ban_ms \\" and `restore ban_ms now`"#;
        assert_eq!(in_form_words(&format!("ban_ms, {quoted} has ban_ms")), format!("“Ban”, {quoted} has “Ban”"));
    }
}
