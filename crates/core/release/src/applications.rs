//! A `dujiang.yaml` with several applications: the defaults that they share, and the order in which they are deployed.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::project::{ParseError, Project};

const APPLICATIONS_MAX: usize = 64;
/// The fields that all applications share, because the project is built once and in one environment.
const SHARED_FIELDS: [&str; 5] = [
    "/applications",
    "/environment",
    "/build",
    "/pipeline",
    "/java/maven_args",
];

#[derive(Debug, thiserror::Error)]
enum ListError {
    #[error(
        "applications: must have at most {APPLICATIONS_MAX} entries, each with a name of its own"
    )]
    Names,
    #[error("applications: {name} cannot have its own {field}; set that field at the top level")]
    SharedField { name: String, field: String },
}

/// Returns the applications of a `dujiang.yaml`, each as a project of its own with the top-level fields as defaults. A
/// file without `applications` describes one application.
///
/// `is_java` says whether Maven or Gradle builds the project, so that its applications need no command.
pub fn parse(
    text: &str,
    procfile: Option<&str>,
    is_java: bool,
) -> Result<Vec<Project>, ParseError> {
    let mut applications = split(text)?;
    for application in &mut applications {
        // A module's release does not contain the Procfile of the project's root.
        let procfile = if application.module.is_some() {
            None
        } else {
            procfile
        };
        application.complete(procfile, is_java)?;
    }

    Ok(applications)
}

/// Returns the applications like [`parse`], but does not check that each application has something to run.
pub fn split(text: &str) -> Result<Vec<Project>, ParseError> {
    let mut root = Project::parse(text)?;
    let fields = dujiang_yaml::parse(text)?;
    root.set_document(fields);
    if root.applications.is_empty() {
        return Ok(vec![root]);
    }

    let names: BTreeSet<_> = root.applications.iter().map(|entry| &entry.name).collect();
    if names.len() < root.applications.len() || names.len() > APPLICATIONS_MAX {
        return Err(ParseError::without_line(&ListError::Names));
    }

    let entries = root.document.remove("applications").unwrap_or_default();
    let mut applications = Vec::new();
    for (index, mut entry) in root.applications.into_iter().enumerate() {
        let fields = &entries[index];
        if let Some(pointer) = SHARED_FIELDS
            .iter()
            .find(|pointer| fields.pointer(pointer).is_some())
        {
            let name = entry.name.to_string();
            let field = pointer[1..].replace('/', ".");
            return Err(ParseError::without_line(&ListError::SharedField {
                name,
                field,
            }));
        }

        entry.set_document(fields.as_object().cloned().unwrap_or_default());
        applications.push(Project::from_document(merge(
            root.document.clone(),
            entry.document,
        ))?);
    }

    Ok(applications)
}

/// Replaces each default by an application's own field. Only `env` and `java` are merged key by key.
fn merge(mut defaults: Map<String, Value>, own: Map<String, Value>) -> Map<String, Value> {
    for (name, value) in own {
        let is_merged = name == "env" || name == "java";
        match (defaults.entry(name).or_insert(json!(null)), value) {
            (Value::Object(shared), Value::Object(keys)) if is_merged => shared.extend(keys),
            (default, value) => *default = value,
        }
    }

    defaults
}

/// Groups applications into batches that are rolled out one after another, so that a callee is ready before its
/// callers. Applications that call each other share a batch.
pub fn rollout_batches(applications: &[Project]) -> Vec<Vec<&Project>> {
    let mut pending: Vec<&Project> = applications.iter().collect();
    let mut batches = Vec::new();
    while !pending.is_empty() {
        let reached: Vec<_> = (0..pending.len())
            .map(|caller| reachable(&pending, caller))
            .collect();
        let is_ready = |caller: &usize| {
            reached[*caller]
                .iter()
                .all(|callee| reached[*callee].contains(caller))
        };
        let (ready, waiting): (Vec<_>, Vec<_>) = (0..pending.len()).partition(is_ready);

        batches.push(ready.into_iter().map(|index| pending[index]).collect());
        pending = waiting.into_iter().map(|index| pending[index]).collect();
    }

    batches
}

/// The indexes of the applications that the application at the index `start` calls, directly or indirectly.
fn reachable(applications: &[&Project], start: usize) -> BTreeSet<usize> {
    let mut reached = BTreeSet::new();
    let mut callers = vec![start];
    while let Some(caller) = callers.pop() {
        for (index, callee) in applications.iter().enumerate() {
            if applications[caller].services.contains(&callee.name) && reached.insert(index) {
                callers.push(index);
            }
        }
    }

    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_override_the_top_level_fields() {
        let text = "name: shop\nmemory_mib: 512\ndatabase: true\njava: {version: 17}\nenv: {RATE: 1.10, MODE: a}\n\
            applications: [{name: a, env: {MODE: off}, java: {opentelemetry: true}, database: false}, {name: b}]";
        let all = parse(text, None, true).unwrap();

        assert_eq!(json!(all[0].env), json!({"RATE": "1.10", "MODE": "off"}));
        assert_eq!(all[0].template().memory_mib, Some(512));
        assert!(all[0].database.is_none() && all[1].database.is_some());

        let java = all[0].java.as_ref().unwrap();
        assert!(java.opentelemetry && java.version == Some(17));
    }

    #[test]
    fn rejects_ambiguous_entries() {
        for (entries, cause) in [
            ("{name: a}, {name: a}", "a name of its own"),
            (
                "{name: a, java: {maven_args: [-X]}}",
                "its own java.maven_args",
            ),
            ("{name: a, module: ../b}", "not a relative path"),
            ("{name: a, modul: b}", "unknown field"),
            ("{name: a}", "command: must not be empty"),
            (
                "{name: a, command: [a], java: {opentelemetry: true}}",
                "remove `command`",
            ),
        ] {
            let text = format!("name: shop\napplications: [{entries}]");
            let error = parse(&text, None, false).unwrap_err().cause;
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn callees_precede_callers_and_a_cycle_shares_a_batch() {
        let text = "name: shop\napplications: [{name: web, services: [a, elsewhere]}, {name: a, services: [b]}, \
            {name: b, services: [a, c]}, {name: c, services: [c]}, {name: d}]";
        let all = split(text).unwrap();

        let names: Vec<String> = rollout_batches(&all)
            .iter()
            .map(|batch| batch.iter().map(|project| project.name.as_str()).collect())
            .collect();
        assert_eq!(names, ["cd", "ab", "web"]);
    }
}
