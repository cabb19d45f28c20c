//! The facts about each operation of one document.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use super::document::{Document, DocumentError, Operation, entries, items, standard_entries};

/// The number of work steps charged for each field. The charge is high, because a field costs memory as well as time.
const STEPS_PER_FIELD: usize = 8;

/// The facts of each operation of a document, keyed by method and path.
pub(super) type Facts = BTreeMap<String, OperationFacts>;

/// The facts that rules see about one API operation. `docs/applications/standards.md` describes the fields.
#[derive(Serialize)]
pub(super) struct OperationFacts {
    name: String,
    method: &'static str,
    url: String,
    base_paths: BTreeSet<String>,
    path: String,
    is_secured: bool,
    is_deprecated: bool,
    required: BTreeSet<String>,
    request: BTreeMap<String, String>,
    response: BTreeMap<String, String>,
    error_media_types: BTreeSet<String>,
}

/// The types of the fields of an API request or response, and which fields are required, by dotted path such as
/// `body.items.id`.
#[derive(Default)]
struct Fields<'a> {
    types: BTreeMap<String, String>,
    required: BTreeSet<String>,
    /// The schemas that enclose the schema being visited, which are used to stop at a recursive reference.
    enclosing: Vec<&'a Value>,
}

impl<'a> Fields<'a> {
    /// Adds the fields of a parameter, a request body or a response, under the prefix `path`.
    fn add(
        &mut self,
        document: &Document<'a>,
        holder: &'a Value,
        path: &str,
        is_required: bool,
    ) -> Result<(), DocumentError> {
        let holder = document.object(holder)?;
        self.walk(document, &holder["schema"], path, is_required)?;
        for (_, media) in entries(document.object(&holder["content"])?) {
            self.walk(
                document,
                &document.object(media)?["schema"],
                path,
                is_required,
            )?;
        }
        Ok(())
    }

    fn walk(
        &mut self,
        document: &Document<'a>,
        schema: &'a Value,
        path: &str,
        is_required: bool,
    ) -> Result<(), DocumentError> {
        if !schema.is_object()
            || self
                .enclosing
                .iter()
                .any(|outer| std::ptr::eq(*outer, schema))
        {
            return Ok(());
        }
        document.charge(STEPS_PER_FIELD, self.enclosing.len())?;
        self.enclosing.push(schema);

        // No alternative or container may hide a floating-point number.
        let known = self.types.entry(path.to_owned()).or_default();
        for name in items(&schema["type"])
            .chain([&schema["type"]])
            .filter_map(Value::as_str)
        {
            if name == "number" || known.is_empty() && name != "null" {
                name.clone_into(known);
            }
        }

        for name in items(&schema["required"]).filter_map(Value::as_str) {
            if is_required && schema["properties"][name]["readOnly"] != true {
                self.required.insert(format!("{path}.{name}"));
            }
        }
        for (name, property) in entries(&schema["properties"]) {
            let path = format!("{path}.{name}");
            let is_required = self.required.contains(&path);
            self.walk(document, property, &path, is_required)?;
        }

        let parts = document
            .target(schema)?
            .into_iter()
            .chain(items(&schema["allOf"]));
        for part in parts.chain([&schema["items"]]) {
            self.walk(document, part, path, is_required)?;
        }

        let optional = ["oneOf", "anyOf", "prefixItems"]
            .into_iter()
            .flat_map(|keyword| items(&schema[keyword]))
            .chain(["additionalProperties", "then", "else"].map(|keyword| &schema[keyword]))
            .chain(entries(&schema["patternProperties"]).map(|(_, property)| property));
        for part in optional {
            self.walk(document, part, path, false)?;
        }

        self.enclosing.pop();
        Ok(())
    }
}

pub(super) fn facts(document: &Document<'_>) -> Result<Facts, DocumentError> {
    let mut facts = Facts::new();
    for (key, operation) in document.operations(&document.root["paths"])? {
        facts.insert(key, describe(document, &operation)?);
    }
    Ok(facts)
}

fn describe<'a>(
    document: &Document<'a>,
    operation: &Operation<'a>,
) -> Result<OperationFacts, DocumentError> {
    let mut request = Fields::default();
    for (key, parameter) in &operation.parameters {
        if parameter["in"] == "path" {
            continue;
        }

        let is_required = parameter["required"] == true;
        request.types.insert(key.clone(), String::new());
        request.required.extend(is_required.then(|| key.clone()));
        request.add(document, parameter, key, is_required)?;
    }
    request.add(document, &operation.value["requestBody"], "body", true)?;

    let mut response = Fields::default();
    let mut error_media_types = BTreeSet::new();
    for (status, body) in standard_entries(document.object(&operation.value["responses"])?) {
        if status.starts_with('2') {
            response.add(document, body, "body", true)?;
        } else if !status.starts_with(['1', '3']) {
            let content = &document.object(body)?["content"];
            error_media_types.extend(entries(content).map(|(media_type, _)| media_type.clone()));
        }
    }

    let security = operation.security;
    let schemes = &document.root["components"]["securitySchemes"];
    let authenticates =
        |requirement: &Value| entries(requirement).any(|(name, _)| schemes[name].is_object());

    Ok(OperationFacts {
        name: operation.name(),
        method: operation.method,
        url: operation.url.to_owned(),
        base_paths: operation.base_paths.clone(),
        path: operation.path(),
        is_secured: items(security).next().is_some() && items(security).all(authenticates),
        is_deprecated: operation.value["deprecated"] == true,
        required: request.required,
        request: request.types,
        response: response.types,
        error_media_types,
    })
}
