//! Generates `docs/settings.md` from `cluster/onceward.example.toml`. The tests in `settings.rs` check that file
//! against the settings and the defaults in the code.

use std::{fmt::Write, mem::take};

use onceward_settings::Settings;

const EXAMPLE: &str = include_str!("../../../../../cluster/onceward.example.toml");
const INTRODUCTION: &str = "\
# Settings

This page is made from `cluster/onceward.example.toml`, which has every setting of a node with its default. Environment variables override the
file, and `--set` overrides both: `http.listen` is `ONCEWARD_HTTP__LISTEN`, or `--set http.listen=0.0.0.0:4001`. `onceward config check` prints the
resulting settings, or everything that is wrong with them.
";

#[test]
fn the_reference_of_settings_is_up_to_date() {
    let (mut page, mut comment, mut section) = (INTRODUCTION.to_owned(), Vec::new(), "");
    let mut missing: Vec<String> = Settings::setting_declarations().into_iter().map(|declared| declared.name).collect();
    for line in EXAMPLE.lines().skip_while(|line| !line.starts_with('[')).filter(|line| !line.is_empty()) {
        let (text, is_example) = line.strip_prefix("# ").map_or((line, false), |text| (text, true));
        let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte));
        if text.starts_with('[') && is_name(text.trim_matches(['[', ']'])) {
            section = text.trim_matches(['[', ']']);
            missing.retain(|name| name != section);
            let about: String = take(&mut comment).iter().map(|line| format!("{line}\n")).collect();
            let gap = if about.is_empty() { "" } else { "\n" };
            write!(page, "\n## `{text}`\n\n{about}{gap}| setting | default | meaning |\n|---|---|---|\n").unwrap();
        } else if let Some((name, rest)) = text.split_once(" = ").filter(|(name, _)| is_name(name)) {
            missing.retain(|missing| *missing != format!("{section}.{name}"));
            let (value, remark) = rest.split_once("  # ").unwrap_or((rest, ""));
            let value = format!("`{}`", value.trim().replace('|', "\\|"));
            let default = if is_example { format!("none; for example {value}") } else { value };
            let meaning = [take(&mut comment).join(" ").as_str(), remark].join(" ").trim().replace('|', "\\|");
            writeln!(page, "| `{name}` | {default} | {meaning} |").unwrap();
        } else {
            // An indented line is an item of a list.
            comment.push(text.strip_prefix("  ").map_or_else(|| text.to_owned(), |item| format!("<br>{item}")));
        }
    }
    assert!(missing.is_empty(), "the page lacks {missing:?}");
    super::assert_up_to_date("settings.md", &page);
}
