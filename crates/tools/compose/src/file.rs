//! Reads a Compose file.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use dujiang_service::{files, text_file};
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::error::Problem;
use crate::variables::{self, Variables};

pub(crate) struct File {
    /// The absolute path of the file's directory.
    pub(crate) dir: PathBuf,
    /// The name of the Compose project.
    pub(crate) name: String,
    pub(crate) entries: BTreeMap<String, Entry>,
    /// The values for `${NAME}`.
    pub(crate) variables: Variables,
}

/// An entry of `services`, before its variables are expanded.
#[derive(Deserialize)]
pub(crate) struct Entry {
    #[serde(default)]
    pub(crate) environment: Pairs,
    #[serde(flatten)]
    pub(crate) fields: Map<String, Value>,
}

/// A map, or a list of `NAME=VALUE`. A value keeps its text, such as `007`.
#[derive(Default)]
pub(crate) struct Pairs(pub(crate) Vec<(String, Option<String>)>);

#[derive(Deserialize)]
struct Document {
    name: Option<String>,
    services: BTreeMap<String, Entry>,
    include: Option<IgnoredAny>,
}

pub(crate) fn read_text(path: &Path) -> Result<String, Problem> {
    text_file::read(path).map_err(|error| Problem::Read(path.to_owned(), error))
}

pub(crate) fn read(path: &Path, shell: &Variables) -> Result<File, Problem> {
    let text = read_text(path)?;
    let documents = dujiang_yaml::parse_resources::<Document>(&text);
    let documents = documents
        .map_err(|error| Problem::Syntax(format!("line {}: {}", error.line, error.message)))?;
    let Ok([document]) = <[Document; 1]>::try_from(documents) else {
        return Err(Problem::Syntax(
            "the file must have one YAML document, with `services`".to_owned(),
        ));
    };
    if document.include.is_some() {
        return Err(Problem::Unsupported("include".to_owned()));
    }

    let dir = files::parent(path)
        .canonicalize()
        .map_err(|error| Problem::Read(path.to_owned(), error))?;
    let mut variables = Variables::new();
    if dir.join(".env").is_file() {
        variables = variables::parse_file(&read_text(&dir.join(".env"))?, shell)?;
    }
    variables.extend(shell.clone());

    let dir_name = dir
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    Ok(File {
        name: document.name.unwrap_or(dir_name),
        entries: document.services,
        dir,
        variables,
    })
}

impl File {
    pub(crate) fn has_kafka(&self) -> bool {
        let mut images = self
            .entries
            .values()
            .filter_map(|entry| entry.fields.get("image")?.as_str());
        images.any(|image| image.contains("kafka"))
    }
}

struct PairsVisitor;

impl<'de> Visitor<'de> for PairsVisitor {
    type Value = Pairs;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map, or a list of NAME=VALUE")
    }

    fn visit_unit<E>(self) -> Result<Pairs, E> {
        Ok(Pairs::default())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs, A::Error> {
        let pairs = std::iter::from_fn(|| map.next_entry().transpose());
        pairs.collect::<Result<_, _>>().map(Pairs)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Pairs, A::Error> {
        let mut pairs = Vec::new();
        while let Some(item) = items.next_element::<String>()? {
            pairs.push(match item.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (item, None),
            });
        }
        Ok(Pairs(pairs))
    }
}

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(PairsVisitor)
    }
}
