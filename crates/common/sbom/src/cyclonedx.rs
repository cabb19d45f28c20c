//! Reads and writes an inventory as CycloneDX 1.6 JSON.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Value, json};

use crate::inventory::{Component, Ecosystem, Inventory, ReadError};
use crate::license;

/// The name of the CycloneDX document property that records a gap, which is a reason why the inventory may be
/// incomplete.
const GAP: &str = "dujiang:gap";
/// The name of the CycloneDX property that records the ecosystem of a Java library without a group. Such a library
/// cannot have a package URL.
const ECOSYSTEM: &str = "dujiang:ecosystem";
const PURL_ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'/');

/// Returns the CycloneDX JSON document for an inventory and the project's own `files`. Each file is given as its name
/// and its SHA-256 in hexadecimal.
pub fn write(inventory: &Inventory, files: &[(String, String)]) -> String {
    let files = files.iter().map(|(name, hash)| json!({"type": "file", "name": name, "hashes": [{"alg": "SHA-256", "content": hash}]}));
    let components: Vec<Value> = files
        .chain(inventory.components.iter().map(library))
        .collect();
    let mut document = json!({"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "components": components});

    if !inventory.gaps.is_empty() {
        document["compositions"] = json!([{"aggregate": "incomplete"}]);
        document["properties"] = inventory
            .gaps
            .iter()
            .map(|gap| json!({"name": GAP, "value": gap}))
            .collect();
    }
    document.to_string()
}

fn library(component: &Component) -> Value {
    let mut value = json!({"type": "library", "name": component.name});
    let mut name = component.name.clone();
    if let Some(group) = &component.group {
        value["group"] = json!(group);
        name = format!("{group}/{name}");
    }

    let mut coordinates = utf8_percent_encode(&name, PURL_ESCAPED).to_string();
    if let Some(version) = &component.version {
        value["version"] = json!(version);
        coordinates = format!(
            "{coordinates}@{}",
            utf8_percent_encode(version, PURL_ESCAPED)
        );
    }
    if let Some(expression) = &component.license {
        value["licenses"] = json!([{"expression": expression}]);
    }

    match component.ecosystem {
        Some(Ecosystem::Maven) if component.group.is_none() => {
            value["properties"] = json!([{"name": ECOSYSTEM, "value": Ecosystem::Maven}]);
        }
        Some(ecosystem) => {
            value["purl"] = json!(format!("pkg:{}/{coordinates}", ecosystem.as_str()));
        }
        None => {}
    }
    value
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or_default(Vec::as_slice)
}

fn properties<'a>(holder: &'a Value, name: &'a str) -> impl Iterator<Item = &'a str> {
    items(&holder["properties"])
        .iter()
        .filter(move |property| property["name"] == name)
        .filter_map(|property| property["value"].as_str())
}

/// Reads the components of a CycloneDX document, including nested components but not plain files. Fails if the JSON is
/// not a CycloneDX document.
pub fn read(document: &Value) -> Result<Inventory, ReadError> {
    if document["bomFormat"] != "CycloneDX" {
        return Err(ReadError::Format("a CycloneDX document"));
    }

    let mut gaps: Vec<&str> = properties(document, GAP).collect();
    let is_incomplete = !document["components"].is_array()
        || items(&document["compositions"])
            .iter()
            .any(|composition| composition["aggregate"] != "complete");
    if is_incomplete && gaps.is_empty() {
        gaps.push("the document does not list all components");
    }

    let mut components = Vec::new();
    let mut pending = vec![(String::new(), document)];
    while let Some((parent, holder)) = pending.pop() {
        for (index, value) in items(&holder["components"]).iter().enumerate() {
            let path = format!("{parent}components[{index}]");
            pending.push((format!("{path}."), value));
            if value["type"] != "file"
                || ["version", "licenses", "purl"]
                    .iter()
                    .any(|field| !value[*field].is_null())
            {
                components.push(read_component(value, path));
            }
        }
    }

    Ok(Inventory {
        components,
        gaps: gaps.into_iter().map(str::to_owned).collect(),
    })
}

fn read_component(value: &Value, path: String) -> Component {
    let text = |field: &str| {
        value[field]
            .as_str()
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let declared: Vec<&str> = items(&value["licenses"])
        .iter()
        .map(|choice| {
            let fields = [
                &choice["expression"],
                &choice["license"]["id"],
                &choice["license"]["name"],
            ];
            fields
                .into_iter()
                .find_map(Value::as_str)
                .unwrap_or("unnamed")
        })
        .collect();

    let identified = value["purl"].as_str().and_then(read_purl);
    let mut component = identified.unwrap_or_else(|| Component {
        ecosystem: properties(value, ECOSYSTEM).find_map(Ecosystem::parse),
        name: text("name").unwrap_or_default(),
        ..Component::default()
    });
    component.version = component.version.or_else(|| text("version"));
    component.license = license::expression(&declared, "AND");
    component.path = path;
    component
}

/// Parses a package URL, `pkg:TYPE/NAMESPACE/NAME@VERSION?QUALIFIERS#SUBPATH` (ECMA-427), into a library. Returns
/// `None` if the URL is malformed or its ecosystem is not supported.
fn read_purl(purl: &str) -> Option<Component> {
    let (kind, rest) = purl
        .strip_prefix("pkg:")?
        .split(['?', '#'])
        .next()?
        .split_once('/')?;
    let ecosystem = Ecosystem::parse(kind)?;
    let decoded = percent_decode_str(rest).decode_utf8().ok()?;

    // An npm scope also starts with `@`, so a leading `@` does not introduce a version.
    let versioned = decoded
        .rsplit_once('@')
        .filter(|(name, _)| !name.is_empty());
    let (name, version) = versioned.unwrap_or((&*decoded, ""));
    let (group, artifact) = if ecosystem == Ecosystem::Maven {
        name.rsplit_once('/').unzip()
    } else {
        (None, None)
    };

    Some(Component {
        group: group.map(str::to_owned),
        ..Component::new(ecosystem, artifact.unwrap_or(name), Some(version))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_keeps_identities_and_gaps() {
        let mut components = vec![
            Component::new(Ecosystem::Npm, "@scope/a", None),
            Component::new(Ecosystem::Cargo, "b", Some("1.0.0+c")),
            Component::new(Ecosystem::Maven, "c", Some("1")),
            Component {
                group: Some("org.example".to_owned()),
                license: Some("MIT OR ISC".to_owned()),
                ..Component::new(Ecosystem::Maven, "d", Some("2"))
            },
        ];
        for (index, component) in components.iter_mut().enumerate() {
            component.path = format!("components[{}]", index + 1);
        }

        let inventory = Inventory::incomplete(components, "a gap");
        let text = write(&inventory, &[("a.py".to_owned(), "00".to_owned())]);
        assert_eq!(
            read(&serde_json::from_str(&text).unwrap()).unwrap(),
            inventory
        );
    }
}
