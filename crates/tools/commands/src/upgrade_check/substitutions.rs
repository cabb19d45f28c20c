//! Names the references whose values version 0.2 has inserted as they are, and that the new version escapes or refuses.
//!
//! The API never returns a secret, so only its owner knows whether the value has escapes of its own.

use dujiang_api::Document;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::config::ConfigSpec;
use dujiang_api::config::documents::{extraction_tag, references};
use dujiang_program::variables::{ExpansionError, SettingValues, Variables, expand};
use dujiang_types::validation::join;
use serde::Deserialize as _;

use super::documents::{is_confirmed, of_kind, strings};

/// The label that confirms that the values behind a resource's references have no quotes or escapes.
const PLAIN_VALUES_LABEL: &str = "dujiang/plain-values";
/// A stand-in for an unknown value, which is no plain word.
const UNKNOWN: &str = "a'b";

/// Returns one line for each configuration and each application whose references need a look at their values.
pub(super) fn open_decisions(resources: &[Document]) -> Vec<String> {
    let is_undecided =
        |resource: &&Document| !is_confirmed(resources, resource, PLAIN_VALUES_LABEL);
    let label = format!("add the label `{PLAIN_VALUES_LABEL}: \"true\"`");
    let mut open = Vec::new();

    for config in of_kind::<ConfigSpec>(resources).filter(is_undecided) {
        // A secret that the CLI has cut out of a document still returns as it is.
        let documents = config.spec["documents"].as_object().into_iter().flatten();
        let affected: Vec<&String> = documents
            .filter(|(_, text)| {
                references(text.as_str().unwrap_or_default())
                    .any(|(_, key)| extraction_tag(key).is_none())
            })
            .map(|(name, _)| name)
            .collect();

        if !affected.is_empty() {
            open.push(format!(
                "configs/{} inserts secrets into {}, where quotes and backslashes will be escaped; give each secret that has \
                 such characters a value without them, and {label}",
                config.path(),
                join(affected)
            ));
        }
    }

    for application in of_kind::<ApplicationSpec>(resources).filter(is_undecided) {
        let path = application.path();
        let mut texts = ["args", "env", "processes"]
            .into_iter()
            .flat_map(|field| strings(&application.spec[field]));
        if texts.any(|text| text.contains("{\"") && references(text).next().is_some()) {
            open.push(format!(
                "applications/{path} inserts secrets into JSON, where quotes and backslashes will be escaped; give each secret \
                 that has such characters a value without them, and {label}"
            ));
        }

        let config =
            of_kind::<ConfigSpec>(resources).find(|config| config.id() == application.id());
        if let Some(variable) = variable_in_code(application, config) {
            open.push(format!(
                "applications/{path} inserts $({variable}) into code, and will start only if the value is a plain word; let the \
                 code read the environment variable, or {label}"
            ));
        }
    }
    open
}

/// The first variable that one of the application's commands gives to an interpreter, and that may be no plain word.
fn variable_in_code(application: &Document, config: Option<&Document>) -> Option<String> {
    let template = ApplicationSpec::deserialize(&application.spec)
        .ok()?
        .template();
    let texts = strings(&application.spec);
    let unknown = |name: &str| (name.to_owned(), UNKNOWN.to_owned());

    let names = texts
        .iter()
        .flat_map(|text| text.split("$(").skip(1))
        .filter_map(|rest| Some(rest.split_once(')')?.0));
    let bindings: Variables = names
        .filter(|name| name.ends_with("_URL"))
        .map(unknown)
        .collect();
    let settings = SettingValues {
        config: config
            .and_then(|config| Variables::deserialize(&config.spec["values"]).ok())
            .unwrap_or_default(),
        secrets: texts
            .iter()
            .flat_map(|text| references(text))
            .map(|(_, key)| unknown(key))
            .collect(),
    };

    let processes = template.processes.values().filter_map(|process| {
        let (command, args) = process.command.split_first()?;
        Some(InstanceTemplate {
            command: command.clone(),
            args: args.to_vec(),
            ..template.clone()
        })
    });
    processes.chain([template.clone()]).find_map(|command| {
        match expand(&command, &bindings, &settings) {
            Err(ExpansionError::EvaluatedValue { variable }) => Some(variable),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::upgrade_check::documents::tests::{confirm, document};

    #[test]
    fn names_the_documents_whose_secrets_will_be_escaped() {
        let documents = json!({
            "G/typed.yaml": "password: '$(secret.db)'",
            "G/extracted.yaml": "password: '$(secret.db.20270102T083000-5d41402a)'",
        });
        let mut resources = [document("Config", "shop", json!({"documents": documents}))];

        let open = open_decisions(&resources);
        assert!(
            open.len() == 1 && open[0].contains("into G/typed.yaml, where"),
            "{open:?}"
        );
        confirm(&mut resources[0], PLAIN_VALUES_LABEL);
        assert!(open_decisions(&resources).is_empty());
    }

    #[test]
    fn names_the_commands_whose_values_will_be_escaped_or_refused() {
        for (args, expected) in [
            (
                ["-c", "connect('$(DATABASE_URL)')"],
                Some("$(DATABASE_URL) into code"),
            ),
            (["-c", "sign('$(KEY)')"], Some("$(KEY) into code")),
            (["-c", "serve($(PORT), '$(MODE)')"], None),
            (["app.py", "$(KEY)"], None),
            (
                ["app.py", r#"{"key": "$(secret.key)"}"#],
                Some("secrets into JSON"),
            ),
        ] {
            let env = json!({"KEY": "$(secret.key)", "MODE": "$(config.mode)"});
            let spec = json!({"command": "python3", "args": args, "env": env, "data_centers": ["a"], "instances": 1, "routes": []});
            let open = open_decisions(&[
                document("Application", "shop", spec),
                document("Config", "shop", json!({"values": {"mode": "fast"}})),
            ]);

            assert_eq!(
                open.len(),
                usize::from(expected.is_some()),
                "{args:?}: {open:?}"
            );
            assert!(
                expected.is_none_or(|text| open[0].contains(text)),
                "{open:?}"
            );
        }
    }
}
