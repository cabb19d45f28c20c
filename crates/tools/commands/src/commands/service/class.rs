//! `dujiang service install`: stores a service class together with the files that its manifest lists.

use std::path::Path;

use dujiang_api::Kind as _;
use dujiang_api::application::paths::is_inside;
use dujiang_api::service::ServiceClassSpec;
use dujiang_service::text_file;
use dujiang_types::Failure;
use serde_json::{Map, Value};

use crate::context::Context;
use crate::edit;
use crate::output::Format;

const MANIFEST_FILE: &str = "class.yaml";

pub(super) fn install(dir: &Path, format: Format, context: &Context) -> Result<(), Failure> {
    let path = dir.join(MANIFEST_FILE);
    let text = text_file::read(&path).map_err(Failure::file("read", &path))?;
    let mut document: Value = dujiang_yaml::parse(&text).map_err(Failure::file("parse", &path))?;

    let name = document["metadata"]["name"].as_str().map(str::to_owned);
    let (Some(name), true) = (name, document["kind"] == ServiceClassSpec::KIND) else {
        return Err(Failure::usage(format!(
            "{} needs `kind: ServiceClass` and a `metadata.name`",
            path.display()
        )));
    };
    if let Some(files) = document.pointer_mut("/spec/files")
        && let Some(names) = files.as_array()
    {
        *files = read_files(dir, names)?.into();
    }

    let client = context.client()?;
    let response = context.block_on(async {
        let classes = client.dynamic(ServiceClassSpec::PLURAL);
        Ok(classes.put(&name, &document, None).await?)
    })?;
    edit::print::<ServiceClassSpec>(response, format)
}

/// The content of each file in `names`, by its path relative to `dir`.
fn read_files(dir: &Path, names: &[Value]) -> Result<Map<String, Value>, Failure> {
    let mut files = Map::new();
    for name in names {
        let Some(name) = name.as_str().filter(|name| is_inside(name)) else {
            return Err(Failure::usage(format!(
                "spec.files: {name} is not a relative path without `.` and `..`"
            )));
        };

        let path = dir.join(name);
        let text = text_file::read(&path).map_err(Failure::file("read", &path))?;
        files.insert(name.to_owned(), text_file::runnable(text).into());
    }

    Ok(files)
}
