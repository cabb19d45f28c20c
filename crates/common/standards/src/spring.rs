//! The facts of Spring Boot's configuration files, in the properties format or in YAML.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::input_error::{InputError, invalid_yaml};

/// The kind of subject for Spring's configuration.
pub(crate) const KIND: &str = "SpringConfig";
/// The normalized name of the Spring property that lists the profiles for which one document of a file applies.
const ON_PROFILE: &str = "spring.config.activate.onprofile";

#[derive(Serialize)]
struct Property {
    /// The property's name in lower case and without `-` or `_`, which is how Spring's relaxed binding compares names.
    name: String,
    /// The property's value as written in the file, with each placeholder replaced by its default.
    value: String,
    /// The value with its placeholders.
    #[serde(skip)]
    written: String,
    path: String,
    line: Option<usize>,
}

impl Property {
    fn new(path: &str, value: &str, line: Option<usize>) -> Self {
        Self {
            name: normalize(path),
            value: literal(&without_references(value.trim())),
            written: value.to_owned(),
            path: path.to_owned(),
            line,
        }
    }
}

/// A property's name as Spring's relaxed binding compares it.
pub(crate) fn normalize(path: &str) -> String {
    path.to_lowercase().replace(['-', '_'], "")
}

/// Removes the references that the platform replaces, such as `$(secret.key)` and `$(PGPASSWORD)`.
fn without_references(value: &str) -> String {
    let mut pieces = value.split("$(");
    let mut result = pieces.next().unwrap_or_default().to_owned();
    result.extend(pieces.map(|piece| piece.split_once(')').map_or(piece, |(_, rest)| rest)));
    result
}

/// Replaces each Spring placeholder in a property's value, innermost first: `${NAME:DEFAULT}` by its default, and
/// `${NAME}` by nothing. What remains is the text that the file itself supplies.
fn literal(value: &str) -> String {
    let mut result = String::new();
    let mut starts = Vec::new();
    for character in value.chars() {
        if character == '}'
            && let Some(start) = starts.pop()
        {
            let placeholder = result.split_off(start);
            result.push_str(placeholder.split_once(':').unwrap_or_default().1);
        } else {
            if character == '{' && result.ends_with('$') {
                starts.push(result.len() - 1);
            }
            result.push(character);
        }
    }
    result
}

/// Returns the Spring profile in the name of a configuration file such as `application-PROFILE.yml` or
/// `bootstrap-PROFILE.properties`. The profile is empty for the default file. `None` if the path is not a Spring
/// configuration file.
pub(crate) fn profile_of(path: &str) -> Option<&str> {
    let (stem, extension) = path.rsplit('/').next()?.rsplit_once('.')?;
    let (base, profile) = stem.split_once('-').unwrap_or((stem, ""));
    let is_config = matches!(base, "application" | "bootstrap")
        && matches!(extension, "properties" | "yaml" | "yml");
    is_config.then_some(profile)
}

fn facts(path: &str, properties: &[Property]) -> Value {
    let declared = properties
        .iter()
        .find(|property| property.name == ON_PROFILE);
    let profile = declared
        .map(|property| property.value.as_str())
        .or(profile_of(path))
        .unwrap_or_default();

    let imports: Vec<&str> = properties
        .iter()
        .filter(|property| property.name.starts_with("spring.config.import"))
        .flat_map(|property| property.written.split(',').map(str::trim))
        .collect();
    let gap = |import: &&str| {
        if import.contains("nacos:") {
            "imported Nacos documents are checked when they are stored, or with `dujiang standards check --nacos`"
        } else {
            "the files that spring.config.import names are not read"
        }
    };
    let gaps: Vec<&str> = imports.iter().map(gap).collect();

    json!({
        "profile": profile,
        "is_active": profile.is_empty(),
        "properties": properties,
        "imports": imports,
        "is_partial": !gaps.is_empty(),
        "gaps": gaps,
        // An import is no part of the file. Stored documents have their own check.
        "is_gap_allowed": true,
    })
}

/// The facts of each document in a configuration file, in YAML or in the properties format.
pub(crate) fn of_file(path: &str, text: &str) -> Result<Vec<Value>, InputError> {
    if path.rsplit('.').next() == Some("properties") {
        return Ok(of_properties(path, text));
    }

    let documents: Vec<Value> =
        dujiang_yaml::parse_foreign_documents(text).map_err(|error| invalid_yaml(&error))?;
    Ok(documents
        .iter()
        .map(|document| facts(path, &flatten(document)))
        .collect())
}

/// The facts of the Nacos document at `path`, which ends in the data id. Empty for XML and HTML, which are not read.
pub(crate) fn of_nacos_document(path: &str, text: &str) -> Result<Vec<Value>, InputError> {
    let data_id = path.rsplit('/').next().unwrap_or_default();
    let (stem, extension) = data_id.rsplit_once('.').unwrap_or((data_id, ""));

    let mut all = match extension {
        "properties" | "yaml" | "yml" => of_file(path, text)?,
        "xml" | "html" => Vec::new(),
        // The client chooses the format of any other document. JSON is a subset of YAML.
        _ => match of_file(path, text) {
            Ok(all) if all.iter().all(|facts| facts["properties"][0]["name"] != "") => all,
            _ => of_properties(path, text),
        },
    };

    for facts in &mut all {
        facts["data_id"] = data_id.into();
        if facts["profile"] == ""
            && let Some((_, profile)) = stem.rsplit_once('-')
        {
            facts["profile"] = profile.into();
            facts["is_active"] = false.into();
        }
    }
    Ok(all)
}

/// The facts of the Spring properties that an application's `spec` sets by variables, system properties and arguments.
pub(crate) fn of_environment(spec: &Value) -> Value {
    let variables = &spec["env"];
    // The sources follow in Spring's order of precedence, so a later property replaces an earlier property.
    let mut properties = Vec::new();

    for (name, value) in variables.as_object().into_iter().flatten() {
        let property = Property::new(
            &name.replace('_', "."),
            value.as_str().unwrap_or_default(),
            None,
        );
        properties.push(Property {
            path: format!("spec.env.{name}"),
            ..property
        });
    }

    let options =
        ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "JAVA_OPTS"].map(|name| &variables[name]);
    let arguments = options
        .into_iter()
        .chain(spec["args"].as_array().into_iter().flatten());
    let words: Vec<&str> = arguments
        .filter_map(Value::as_str)
        .flat_map(str::split_whitespace)
        .collect();
    let with_prefix = |prefix: &'static str| {
        words
            .iter()
            .filter_map(move |word| word.strip_prefix(prefix)?.split_once('='))
            .map(|(name, value)| Property::new(name, value, None))
    };

    properties.extend(with_prefix("-D"));
    if let Some(json) = variables["SPRING_APPLICATION_JSON"].as_str() {
        properties.extend(flatten(&serde_json::from_str(json).unwrap_or_default()));
    }
    properties.extend(with_prefix("--"));

    // The standards for applications judge all other variables.
    let effective: BTreeMap<String, Property> = properties
        .into_iter()
        .filter(|property| {
            matches!(
                property.name.split_once('.'),
                Some(("spring" | "management" | "server", _))
            )
        })
        .map(|property| (property.name.clone(), property))
        .collect();
    facts("", &effective.into_values().collect::<Vec<_>>())
}

/// The facts of each document in a `.properties` file, which is parsed as `java.util.Properties` does. A `#---` line
/// separates documents.
fn of_properties(path: &str, text: &str) -> Vec<Value> {
    let mut documents = Vec::new();
    let mut properties = Vec::new();
    let mut lines = (1..).zip(text.lines().map(str::trim_start));

    while let Some((number, line)) = lines.next() {
        if matches!(line, "#---" | "!---") {
            documents.push(facts(path, &properties));
            properties.clear();
        }
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }

        let mut joined = line.to_owned();
        while (joined.len() - joined.trim_end_matches('\\').len()) % 2 == 1 {
            joined.pop();
            joined.push_str(lines.next().map_or("", |(_, next)| next));
        }

        let (key, rest) =
            joined.split_at(joined.find(['=', ':', ' ', '\t']).unwrap_or(joined.len()));
        let rest = rest.trim_start();
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
        properties.push(Property::new(
            &unescape(key),
            &unescape(value),
            Some(number),
        ));
    }

    documents.push(facts(path, &properties));
    documents
}

/// Decodes the escapes in a key or value of a `.properties` file: `\uXXXX` becomes its character, and any other
/// backslash is dropped.
fn unescape(text: &str) -> String {
    let mut pieces = text.split('\\');
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let decode = || {
            let (digits, rest) = piece.strip_prefix('u')?.split_at_checked(4)?;
            Some((char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, rest))
        };
        let (decoded, rest) = decode().unzip();
        result.extend(decoded);
        result.push_str(rest.unwrap_or(piece));
    }
    result
}

/// Turns each Maven placeholder value `@property@` into a YAML comment of the same length. The build replaces these
/// placeholders, and until then they are not valid YAML.
pub(crate) fn mask_build_properties(yaml: &str) -> String {
    let mask = |line: &str| match line.split_once(": @") {
        Some((key, rest)) if rest.contains('@') => format!("{key}: #{rest}"),
        _ => line.to_owned(),
    };
    yaml.split_inclusive('\n').map(mask).collect()
}

/// Flattens one YAML or JSON document into properties with dotted names.
fn flatten(document: &Value) -> Vec<Property> {
    let mut properties = Vec::new();
    let mut pending = vec![(String::new(), document)];
    while let Some((prefix, value)) = pending.pop() {
        let name = prefix.trim_start_matches('.');
        match value {
            Value::Object(fields) => pending.extend(
                fields
                    .iter()
                    .map(|(key, field)| (format!("{name}.{key}"), field)),
            ),
            Value::Array(items) => pending.extend(
                items
                    .iter()
                    .enumerate()
                    .map(|(index, item)| (format!("{name}[{index}]"), item)),
            ),
            Value::Null => properties.push(Property::new(name, "", None)),
            Value::String(text) => properties.push(Property::new(name, text, None)),
            Value::Bool(_) | Value::Number(_) => {
                properties.push(Property::new(name, &value.to_string(), None));
            }
        }
    }

    properties
}
