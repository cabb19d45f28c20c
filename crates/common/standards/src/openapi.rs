//! Reduces an OpenAPI 3 document to the facts about its operations, with local references resolved.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

const METHODS: [&str; 7] = ["get", "put", "post", "delete", "patch", "head", "options"];
/// Schema nodes visited per document. References can make their number exponential.
const NODES_MAX: usize = 200_000;
const DEPTH_MAX: usize = 64;

/// Why the operations of an OpenAPI document cannot be listed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DocumentError {
    #[error("it is not an OpenAPI 3 document")]
    UnsupportedVersion,
    #[error("the reference {reference} does not lead into this document")]
    ExternalReference { reference: String },
    #[error("a reference leads to itself")]
    CircularReference,
    #[error("the schemas are too large or too deeply nested")]
    TooComplex,
}

/// A property of a request or response body.
struct Field {
    is_required: bool,
    kind: String,
}

struct Reader<'a> {
    document: &'a Value,
    visited: usize,
    /// The schemas that enclose the current one.
    enclosing: Vec<&'a Value>,
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

impl<'a> Reader<'a> {
    fn resolve(&self, mut value: &'a Value) -> Result<&'a Value, DocumentError> {
        for _ in 0..DEPTH_MAX {
            let Some(reference) = value["$ref"].as_str() else {
                return Ok(value);
            };

            let target = reference
                .strip_prefix('#')
                .and_then(|pointer| self.document.pointer(pointer));
            value = target.ok_or_else(|| DocumentError::ExternalReference {
                reference: reference.to_owned(),
            })?;
        }
        Err(DocumentError::CircularReference)
    }

    /// Adds the properties of a schema, by dotted path.
    fn walk(
        &mut self,
        schema: &'a Value,
        path: &str,
        is_required: bool,
        fields: &mut BTreeMap<String, Field>,
    ) -> Result<(), DocumentError> {
        let schema = self.resolve(schema)?;
        self.visited += 1;
        if self.visited > NODES_MAX || self.enclosing.len() > DEPTH_MAX {
            return Err(DocumentError::TooComplex);
        }

        if !schema.is_object()
            || self
                .enclosing
                .iter()
                .any(|outer| std::ptr::eq(*outer, schema))
        {
            return Ok(());
        }

        self.enclosing.push(schema);
        for (name, property) in entries(&schema["properties"]) {
            let path = format!("{path}.{name}");
            let kind = &self.resolve(property)?["type"];
            let kind = items(kind)
                .chain([kind])
                .filter_map(Value::as_str)
                .find(|name| *name != "null")
                .unwrap_or_default()
                .to_owned();
            let is_required = is_required && items(&schema["required"]).any(|field| field == name);
            self.walk(property, &path, is_required, fields)?;
            fields.insert(path, Field { is_required, kind });
        }

        for part in items(&schema["allOf"]).chain([&schema["items"]]) {
            self.walk(part, path, is_required, fields)?;
        }
        for variant in items(&schema["oneOf"]).chain(items(&schema["anyOf"])) {
            self.walk(variant, path, false, fields)?;
        }

        self.enclosing.pop();
        Ok(())
    }

    fn body(
        &mut self,
        body: &'a Value,
        root: &str,
        fields: &mut BTreeMap<String, Field>,
    ) -> Result<(), DocumentError> {
        entries(&self.resolve(body)?["content"])
            .try_for_each(|(_, media)| self.walk(&media["schema"], root, true, fields))
    }

    fn operation(
        &mut self,
        (url, item): (&str, &'a Value),
        method: &str,
    ) -> Result<Value, DocumentError> {
        let operation = &item[method];
        let mut request = BTreeMap::new();
        let mut response = BTreeMap::new();
        for parameter in items(&item["parameters"]).chain(items(&operation["parameters"])) {
            let parameter = self.resolve(parameter)?;
            let [place, name] =
                ["in", "name"].map(|field| parameter[field].as_str().unwrap_or_default());
            let name = if place == "header" {
                name.to_lowercase()
            } else {
                name.to_owned()
            };
            let field = Field {
                is_required: parameter["required"] == true,
                kind: parameter["schema"]["type"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
            };

            request.extend((place != "path").then(|| (format!("{place}.{name}"), field)));
        }

        self.body(&operation["requestBody"], "body", &mut request)?;
        let mut error_media_types = BTreeSet::new();
        for (status, body) in entries(&operation["responses"]) {
            if status.starts_with('2') {
                self.body(body, "body", &mut response)?;
            } else if !status.starts_with(['1', '3']) {
                error_media_types.extend(
                    entries(&self.resolve(body)?["content"]).map(|(media_type, _)| media_type),
                );
            }
        }

        let security = operation
            .get("security")
            .unwrap_or(&self.document["security"]);
        let types = |fields: &BTreeMap<String, Field>| -> Value {
            fields
                .iter()
                .map(|(path, field)| (path.clone(), field.kind.clone()))
                .collect()
        };

        Ok(json!({
            "name": format!("{} {url}", method.to_uppercase()), "method": method, "url": url, "path": format!("paths.{url}.{method}"),
            "is_secured": items(security).next().is_some() && items(security).all(|requirement| entries(requirement).next().is_some()),
            "is_deprecated": operation["deprecated"] == true,
            "required": request.iter().filter(|(_, field)| field.is_required).map(|(path, _)| path).collect::<Vec<_>>(),
            "request": types(&request), "response": types(&response), "error_media_types": error_media_types,
        }))
    }
}

/// The operations by method and path, in which the names of parameters are left out.
fn operations(document: &Value) -> Result<BTreeMap<String, Value>, DocumentError> {
    if !document["openapi"]
        .as_str()
        .is_some_and(|version| version.starts_with("3."))
    {
        return Err(DocumentError::UnsupportedVersion);
    }

    let mut reader = Reader {
        document,
        visited: 0,
        enclosing: Vec::new(),
    };
    let mut operations = BTreeMap::new();

    for (url, item) in entries(&document["paths"]) {
        let pattern: Vec<&str> = url
            .split('/')
            .map(|part| if part.starts_with('{') { "{}" } else { part })
            .collect();
        let item = reader.resolve(item)?;
        for method in METHODS.iter().filter(|method| item[**method].is_object()) {
            operations.insert(
                format!("{method} {}", pattern.join("/")),
                reader.operation((url, item), method)?,
            );
        }
    }

    Ok(operations)
}

/// The facts of a document. `previous` is the version that consumers use.
pub(crate) fn facts(document: &Value, previous: Option<&Value>) -> Result<Value, DocumentError> {
    // An invalid previous version must not block its own repair.
    let previous = previous
        .and_then(|previous| operations(previous).ok())
        .unwrap_or_default();
    Ok(json!({"operations": operations(document)?, "previous": previous}))
}
