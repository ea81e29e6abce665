//! Compares the `envoy_domains` section of a configuration. The cluster stores each domain as text, so the comparison
//! is line by line.

use onceward_gates::envoy::definition::{self, DOMAIN_BODY_BYTES_MAX};
use onceward_http::problem::Problem;
use onceward_services::Services;
use serde_json::{Value, json};

use crate::{
    fields::changed_fields,
    report::{Change, DiffReport, Section, SectionEntries, check_size},
};

const SECTION: Section = Section::EnvoyDomains;

pub fn compare(report: &mut DiffReport, services: &Services, listed: SectionEntries<String>) -> Result<(), Problem> {
    let here = definition::local_gate_table(services)?;
    for domain in here.domains.iter().filter(|domain| !listed.contains_key(&domain.name)) {
        let loses = Some("what Envoy's descriptors have used of their limits".to_owned());
        report.record_unlisted_deletion(Change { loses, ..Change::delete(SECTION, &domain.name) });
    }
    let stored = |name: &str| here.domains.iter().find(|domain| domain.name == name);
    report.check_capacity(SECTION, here.domains.len(), listed.keys().filter(|name| stored(name).is_none()).count());
    for (name, text) in listed {
        let (at, Some(text)) = (SECTION.entry_path(&name), text) else { continue };
        let read = check_size(&text, DOMAIN_BODY_BYTES_MAX).and_then(|_| definition::parse_domain_config(&name, &text));
        let Some(domain) = report.ok_or_record_errors(&at, read)? else { continue };
        match definition::adds_idle_parts(services, &domain) {
            true => report.record_hazards(&at, domain.warnings),
            false => report.warn(&at, domain.warnings),
        }
        let fields = stored(&name).map(|stored| changed_fields(&lines_as_json(&stored.text), &lines_as_json(&text)));
        report.writes.extend(Change::create_or_update(SECTION, &name, fields));
    }
    Ok(())
}

fn lines_as_json(text: &str) -> Value {
    json!({ "lines": text.trim_end().lines().collect::<Vec<_>>() })
}
