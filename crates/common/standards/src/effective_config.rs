//! Combines a project's Spring files with the applications that run them, so that rules judge what takes effect.
//!
//! For example, `application-dev.yml` may enable a debugging console, but not if `dujiang.yaml` activates the profile
//! `dev` in production.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use serde_json::{Value, json};

use crate::spring;
use crate::subject::Subject;

/// The maximum length of a data id with its placeholders replaced. Nacos allows no longer data id.
const DATA_ID_LEN_MAX: usize = 255;

/// The values of Spring properties by normalized name. The items of a list are joined with commas.
type Settings = BTreeMap<String, String>;

/// Completes the facts that depend on several files: which profiles are active, and which imports have been examined.
/// Adds a subject for each Spring application's variables and arguments.
pub(crate) fn resolve(subjects: &mut Vec<Subject>) {
    let applications: Vec<Subject> = subjects
        .iter()
        .filter(|subject| subject.kind == ApplicationSpec::KIND)
        .cloned()
        .collect();
    let mut modules = BTreeMap::<String, Vec<&mut Value>>::new();
    let mut exported = Vec::new();

    for subject in subjects.iter_mut() {
        let (Some(path), Ok(facts)) = (&subject.file, &mut subject.facts) else {
            continue;
        };
        if facts["data_id"].is_string() {
            exported.push(facts);
        } else if subject.kind == spring::KIND {
            let module = path.split_once("src/").unwrap_or_default().0;
            modules.entry(module.to_owned()).or_default().push(facts);
        }
    }

    let data_ids: BTreeSet<String> = exported
        .iter()
        .map(|facts| text(&facts["data_id"]).to_owned())
        .collect();
    let mut all_profiles = BTreeSet::new();
    let mut environments = BTreeMap::new();

    for (module, files) in modules {
        let defaults = files.iter().filter(|facts| facts["profile"] == "");
        let mut settings: Settings = defaults.flat_map(|facts| settings_of(facts)).collect();

        let application = applications.iter().find(|application| {
            applications.len() == 1
                || settings.get("spring.application.name") == Some(&application.name)
                || module.rsplit('/').nth(1) == Some(&application.name)
        });
        if let Some(application) = application
            && let Ok(facts) = &application.facts
        {
            let environment = spring::of_environment(&facts["spec"]);
            settings.extend(settings_of(&environment));

            if environment["properties"] != json!([]) {
                let subject = Subject {
                    kind: spring::KIND.to_owned(),
                    facts: Ok(environment),
                    ..application.clone()
                };
                environments.insert(&application.name, subject);
            }
        }

        let profiles = active_profiles(&settings);
        for facts in files {
            activate(facts, &profiles);
            follow_imports(facts, &settings, &data_ids);
        }
        all_profiles.extend(profiles);
    }

    for facts in exported {
        activate(facts, &all_profiles);
    }
    subjects.extend(environments.into_values());
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn settings_of(facts: &Value) -> Settings {
    let mut lists = BTreeMap::<&str, Vec<&str>>::new();
    for property in facts["properties"].as_array().into_iter().flatten() {
        let name = text(&property["name"])
            .split('[')
            .next()
            .unwrap_or_default();
        lists
            .entry(name)
            .or_default()
            .push(text(&property["value"]));
    }

    lists
        .into_iter()
        .map(|(name, items)| (name.to_owned(), items.join(",")))
        .collect()
}

/// The active or default profiles, the included profiles, and the members of their groups.
fn active_profiles(settings: &Settings) -> BTreeSet<String> {
    let listed = |name: &str| -> Vec<String> {
        let list = settings.get(&spring::normalize(&format!("spring.profiles.{name}")));
        let items = list
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(str::trim);
        items
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    };

    let mut pending = [listed("active"), listed("include")].concat();
    if pending.is_empty() {
        pending = listed("default");
    }

    let mut active = BTreeSet::new();
    while let Some(profile) = pending.pop() {
        if active.insert(profile.clone()) {
            pending.extend(listed(&format!("group.{profile}")));
        }
    }
    active
}

fn activate(facts: &mut Value, profiles: &BTreeSet<String>) {
    if profiles.contains(text(&facts["profile"])) {
        facts["is_active"] = true.into();
    }
}

/// Counts a file as fully examined if the file imports only Nacos documents that the same check examines.
fn follow_imports(facts: &mut Value, settings: &Settings, data_ids: &BTreeSet<String>) {
    let mut imports = facts["imports"].as_array().into_iter().flatten();
    if imports.all(|import| {
        data_id(text(import), settings).is_some_and(|data_id| data_ids.contains(&data_id))
    }) {
        facts["is_partial"] = false.into();
        facts["gaps"] = json!([]);
    }
}

/// The data id of an import such as `optional:nacos:${spring.application.name}.yml?refresh=true`. `None` for another
/// kind of import, or for a placeholder without a known value.
fn data_id(import: &str, settings: &Settings) -> Option<String> {
    let location = import
        .trim_start_matches("optional:")
        .strip_prefix("nacos:")?;
    let mut pieces = location.split('?').next()?.split("${");
    let mut data_id = pieces.next()?.to_owned();

    for piece in pieces {
        let (name, rest) = piece.split_once('}')?;
        data_id.extend([settings.get(&spring::normalize(name))?, rest]);
        if data_id.len() > DATA_ID_LEN_MAX {
            return None;
        }
    }
    Some(data_id)
}
