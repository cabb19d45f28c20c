//! Reads the direct dependencies of a POM, with the properties and managed versions of its parents in the project.

use std::collections::BTreeMap;

use crate::inventory::{Component, Ecosystem, Inventory, ReadError};
use crate::xml::Element;

/// Ends a cycle of properties.
const SUBSTITUTIONS_MAX: usize = 8;

/// `texts` are the POM, and those in the directories above it.
pub(super) fn read(texts: &[&str]) -> Result<Inventory, ReadError> {
    let mut lineage: Vec<Element> = Vec::new();
    for text in texts {
        let pom = Element::parse(text)?;
        if lineage
            .last()
            .is_none_or(|child| child.text_of("parent/artifactId") == pom.text_of("artifactId"))
        {
            lineage.push(pom);
        }
    }
    let own = lineage
        .first()
        .filter(|pom| pom.name == "project")
        .ok_or(ReadError::Format("a Maven POM"))?;

    let mut properties = BTreeMap::new();
    let mut managed = BTreeMap::new();
    for pom in lineage.iter().rev() {
        for property in pom
            .all("properties")
            .into_iter()
            .flat_map(|list| &list.children)
        {
            properties.insert(property.name.as_str(), property.text.trim());
        }
        properties.extend(pom.text_of("version").map(|text| ("project.version", text)));
        properties.extend(pom.text_of("groupId").map(|text| ("project.groupId", text)));

        for dependency in pom.all("dependencyManagement/dependencies/dependency") {
            managed.insert(key(dependency), dependency.text_of("version"));
        }
    }

    let mut dependencies = own.all("dependencies/dependency");
    dependencies.extend(own.all("profiles/profile/dependencies/dependency"));
    dependencies.retain(|dependency| dependency.text_of("scope") != Some("test"));

    let mut components = Vec::new();
    for dependency in dependencies {
        let (group, artifact) = key(dependency);
        let version = dependency
            .text_of("version")
            .or_else(|| *managed.get(&(group, artifact))?);
        let version = version.and_then(|text| interpolate(text, &properties));
        let name = interpolate(artifact, &properties);

        components.push(Component {
            group: interpolate(group, &properties),
            line: Some(dependency.line),
            ..Component::new(
                Ecosystem::Maven,
                name.as_deref().unwrap_or(artifact),
                version.as_deref(),
            )
        });
    }

    Ok(Inventory::incomplete(
        components,
        "only a build resolves transitive and inherited dependencies",
    ))
}

fn key(dependency: &Element) -> (&str, &str) {
    (
        dependency.text_of("groupId").unwrap_or_default(),
        dependency.text_of("artifactId").unwrap_or_default(),
    )
}

/// Replaces each `${name}`; `None` if one is not defined.
fn interpolate(text: &str, properties: &BTreeMap<&str, &str>) -> Option<String> {
    let mut text = text.to_owned();
    for _ in 0..SUBSTITUTIONS_MAX {
        let Some((before, rest)) = text.split_once("${") else {
            return Some(text);
        };
        let (name, after) = rest.split_once('}')?;
        text = format!("{before}{}{after}", properties.get(name)?);
    }
    None
}
