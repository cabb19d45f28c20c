//! Runs a standard's passing and failing examples.

use std::collections::BTreeMap;

use dujiang_sbom::osv::Database;
use dujiang_types::{FieldErrors, Scope};
use jiff::Timestamp;

use crate::dependencies::{DEPENDENCY_KINDS, match_advisories};
use crate::files::{FileKind, SourceOptions, document, subjects_of_file};
use crate::kinds::StandardSpec;
use crate::project_context::ProjectContext;
use crate::rulebook::Rulebook;
use crate::sql::Constraints;
use crate::subject::SCHEDULER;
use crate::timers;

/// Tests a standard, and returns one message for each invalid field or, if the fields are valid, for each example that
/// does not pass or fail as its name says.
///
/// An example is a file of the kind that the standard's scope names. An OpenAPI example has its previous version in
/// `x-previous`, and an SBOM example can have an OSV record in `x-advisory`. If `is_tenants` is true, the rule runs
/// under the time limit for tenants' standards, as it will once the standard is in force.
pub fn test_examples(id: &str, standard: &StandardSpec, is_tenants: bool) -> Vec<String> {
    let mut invalid = FieldErrors::default();
    standard.validate_content(&mut invalid);
    if !invalid.0.is_empty() {
        return invalid.0.iter().map(ToString::to_string).collect();
    }

    let only = BTreeMap::from([(id.to_owned(), standard.clone())]);
    let rulebook = if is_tenants {
        Rulebook::of_tenant(only)
    } else {
        Rulebook {
            standards: only,
            ..Rulebook::default()
        }
    };

    let run = |(name, text): (&String, &String)| {
        let kind = match standard.scope.as_str() {
            "Migration" => FileKind::Migration,
            "Promotion" => FileKind::Promotion,
            "OpenApi" => FileKind::OpenApi,
            "SpringConfig" => FileKind::Spring,
            "ScheduledMethods" => FileKind::JavaSource,
            scope if DEPENDENCY_KINDS.contains(&scope) => FileKind::Sbom,
            _ if text.lines().any(|line| line.starts_with("kind:")) => FileKind::Yaml,
            _ => FileKind::Project,
        };
        let previous_openapi = if kind == FileKind::OpenApi {
            document(text)
                .ok()
                .and_then(|document| Some(document.get("x-previous")?.to_string()))
        } else {
            None
        };

        let options = SourceOptions {
            zone: standard.zones.first().cloned(),
            environment: Scope::PLATFORM.resolve(id).ok().map(|(scope, _)| scope),
            previous_openapi,
            ..SourceOptions::default()
        };
        let mut advisories = Database::default();
        if kind == FileKind::Sbom
            && let Some(record) = document(text).unwrap_or_default().get("x-advisory")
            && let Err(error) = advisories.add(&record.to_string())
        {
            return Some(format!("examples/{name}: x-advisory: {error}"));
        }

        let mut subjects = subjects_of_file(
            kind,
            name,
            text,
            &ProjectContext::new(&BTreeMap::new()),
            &options,
            &mut Constraints::default(),
        );
        if standard.scope == SCHEDULER {
            timers::resolve(&mut subjects);
        }
        match_advisories(&mut subjects, &advisories);
        // An example tests only the rule, so it may lack facts that the rule does not read.
        for subject in &mut subjects {
            if let Ok(facts) = &mut subject.facts {
                facts["is_gap_allowed"] = true.into();
            }
        }
        let report = rulebook.check(&subjects, Timestamp::UNIX_EPOCH);

        let cause = match (
            report.findings.iter().find(|finding| finding.is_error),
            report.findings.first(),
            name.starts_with("pass"),
        ) {
            (Some(error), ..) => error.message.clone(),
            _ if report.checks == 0 => format!("it contains no {}", standard.scope),
            (_, Some(finding), true) => format!("it should pass, but {}", finding.message),
            (_, None, false) => "it should fail, but passes".to_owned(),
            _ => return None,
        };

        Some(format!("examples/{name}: {cause}"))
    };

    standard.examples.iter().filter_map(run).collect()
}
