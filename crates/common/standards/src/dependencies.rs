//! Builds the facts that rules see about a project's dependencies. Identities, licenses and vulnerabilities are three
//! separate subjects, because each can be unknown while the others are known.

use std::collections::BTreeSet;

use dujiang_sbom::osv::Database;
use dujiang_sbom::{Component, Inventory, license};
use serde_json::{Value, json};

use crate::subject::Subject;

/// The kinds of subject that an SBOM or a dependency manifest yields. A standard names one of these kinds as its scope.
pub const DEPENDENCY_KINDS: [&str; 3] = ["Sbom", "Licenses", "Vulnerabilities"];
const EXAMPLES_MAX: usize = 3;

/// Turns a project's list of libraries into the three inputs that standards check: the libraries' identities, their
/// licenses and their vulnerabilities. Until [`match_advisories`] has run, no library counts as examined for
/// vulnerabilities.
pub(crate) fn subjects(name: &str, inventory: Inventory) -> Vec<Subject> {
    let subject = |kind: &str, gap: Option<String>| {
        let components: Vec<Value> = inventory.components.iter().map(facts).collect();
        let gaps: BTreeSet<String> = inventory.gaps.iter().cloned().chain(gap).collect();
        Subject::new(kind, name, Ok(with_gaps(&components, &gaps)))
    };

    let [identities, licenses, vulnerabilities] = DEPENDENCY_KINDS;
    let mut all = vec![
        subject(
            identities,
            lacking(&inventory, "exact version", |component| {
                component.version.is_some()
            }),
        ),
        subject(
            licenses,
            lacking(&inventory, "recognized license", has_recognized_license),
        ),
        subject(
            vulnerabilities,
            lacking(&inventory, "advisories", |_| false),
        ),
    ];
    all[2].inventory = Some(inventory);
    all
}

/// For each `Vulnerabilities` subject, looks up the components in `database` and adds the matching advisories to the
/// subject's facts.
pub fn match_advisories(subjects: &mut [Subject], database: &Database) {
    let index = database.index();
    for subject in subjects {
        let Some(Inventory {
            components,
            mut gaps,
        }) = subject.inventory.take()
        else {
            continue;
        };

        let mut examined = Vec::new();
        for component in &components {
            let (found, gap) = index.find(component);
            gaps.extend(gap);

            let mut entry = facts(component);
            entry["advisories"] = found
                .iter()
                .map(|advisory| json!({"id": advisory.id, "severity": advisory.severity}))
                .collect();
            examined.push(entry);
        }
        subject.facts = Ok(with_gaps(&examined, &gaps));
    }
}

fn with_gaps(components: &[Value], gaps: &BTreeSet<String>) -> Value {
    json!({"components": components, "is_partial": !gaps.is_empty(), "gaps": gaps})
}

fn facts(component: &Component) -> Value {
    let version = component.version.as_deref().unwrap_or_default();
    let numeric = version
        .trim_start_matches('v')
        .split(|character: char| !character.is_ascii_digit() && character != '.')
        .next();
    let mut release: Vec<u64> = numeric
        .unwrap_or_default()
        .split('.')
        .map_while(|digits| digits.parse().ok())
        .collect();
    if !release.is_empty() {
        release.resize(3, 0);
    }

    json!({
        "path": component.path,
        "line": component.line,
        "ecosystem": component.ecosystem,
        "group": component.group,
        "name": component.name,
        "version": version,
        "release": release,
        "licenses": component.license.as_deref().map_or_default(license::clauses),
        "advisories": [],
    })
}

/// Whether the component declares a license, and every license in its expression is recognized. One unrecognized
/// alternative is enough to fail, because a rule might accept the component on the strength of that alternative.
fn has_recognized_license(component: &Component) -> bool {
    component
        .license
        .as_ref()
        .is_some_and(|expression| !expression.contains(license::UNRECOGNIZED))
}

/// Describes the components for which `has` is false, as in "no exact version for 2 of 9 components, such as a, b".
/// Returns `None` if there are no such components.
fn lacking(inventory: &Inventory, what: &str, has: fn(&Component) -> bool) -> Option<String> {
    let without = inventory
        .components
        .iter()
        .filter(|component| !has(component));
    let mut names: Vec<&str> = without.map(|component| component.name.as_str()).collect();
    let count = names.len();
    names.truncate(EXAMPLES_MAX);

    (count > 0).then(|| {
        format!(
            "no {what} for {count} of {} components, such as {}",
            inventory.components.len(),
            names.join(", ")
        )
    })
}
