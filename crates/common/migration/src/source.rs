//! Streams the mapped records of an extract, type by type in the application's order.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufReader};
use std::path::PathBuf;

use dujiang_api::import::{Fields, RecordType};
use dujiang_api::validation::join;
use dujiang_mainframe::{Reject, for_each_record};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::error::Error;
use crate::mapping::{Mapping, RecordRule, parse_fields};
use crate::template::{Tables, Template, Values};

/// Records per chunk; about one batch for each of three units.
const CHUNK_RECORDS: usize = 5_000;

/// A directory with one file for each dataset.
#[derive(Debug, Clone)]
pub struct Extract {
    /// How its datasets are read.
    pub mapping: Mapping,
    /// The directory.
    pub dir: PathBuf,
    /// Its position in the legacy system's log; 0 if unknown.
    pub position: u64,
    /// Whether it has only changed records, which may refer to records outside it.
    pub is_delta: bool,
}

/// A record that was not loaded.
#[derive(Debug, Clone, Serialize)]
pub struct Rejection {
    /// The record type that it was to become.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its dataset.
    pub dataset: String,
    /// Its number there, counted from 1.
    pub record: u64,
    /// Its key, if that is known.
    pub key: Option<String>,
    /// The cause, which starts with the field.
    pub reason: String,
    /// The offset and bytes of a field that cannot be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undecodable: Option<Box<Reject>>,
}

/// Receives the findings and the progress of a pass.
pub trait Observer<T>: Send {
    /// Stores a finding. An error ends the pass.
    fn found(&mut self, finding: T) -> Result<(), Error>;

    /// Is called after each few thousand records of a type.
    fn progress(&mut self, _kind: &str, _records: u64) {}
}

impl<T: Send> Observer<T> for Vec<T> {
    fn found(&mut self, finding: T) -> Result<(), Error> {
        self.push(finding);
        Ok(())
    }
}

/// Records of one type from one dataset.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    /// Index into the application's types.
    pub(crate) kind: usize,
    pub(crate) dataset: String,
    /// With their numbers in the dataset.
    pub(crate) records: Vec<(u64, Fields)>,
    pub(crate) rejections: Vec<Rejection>,
}

/// The values of some fields, joined by slashes.
pub(crate) fn key_of(fields: &[String], record: &Fields) -> String {
    fields.iter().map(|name| record.get(name).map_or("", String::as_str)).collect::<Vec<_>>().join("/")
}

/// Adds the elementary items below a value. An item of a table is named like `AMOUNT(2,1)`.
fn flatten(name: &str, subscripts: &str, value: Value, out: &mut Values) {
    let text = match value {
        Value::Object(items) => {
            return items.into_iter().for_each(|(name, item)| flatten(&name, subscripts, item, out));
        }
        Value::Array(items) => {
            return (1..).zip(items).for_each(|(index, item): (u32, _)| {
                flatten(name, &format!("{subscripts},{index}"), item, out);
            });
        }
        Value::String(text) => text,
        other => other.to_string(),
    };
    out.insert(
        subscripts
            .strip_prefix(',')
            .map_or_else(|| name.to_owned(), |subscripts| format!("{name}({subscripts})")),
        text,
    );
}

/// The parsed conditions of a rule.
pub(crate) struct Conditions(Vec<(Template, String)>);

impl Conditions {
    pub(crate) fn parse(when: &Fields) -> Result<Self, String> {
        when.iter()
            .map(|(text, expected)| Ok((Template::parse(text)?, expected.clone())))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// A field that the record lacks meets no condition.
    pub(crate) fn hold(&self, values: &Values, tables: &Tables) -> bool {
        self.0.iter().all(|(template, expected)| {
            template.render(values, tables).is_ok_and(|actual| {
                expected.strip_prefix('!').map_or(actual == *expected, |other| actual != other)
            })
        })
    }
}

impl Extract {
    /// Reads a dataset. It blocks.
    pub(crate) fn read(
        &self,
        dataset: &str,
        mut visit: impl FnMut(u64, Result<&Values, Reject>) -> Result<(), String>,
    ) -> Result<(), String> {
        let ((codec, framing), path) = (self.mapping.open(dataset)?, self.dir.join(dataset));
        let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let file = File::open(&path).map_err(|error| failed(&error))?;
        framing
            .check_size(file.metadata().map_err(|error| failed(&error))?.len())
            .map_err(|error| failed(&error))?;
        let mut values = Values::new();
        let result =
            for_each_record((&codec, framing), BufReader::with_capacity(1 << 18, file), |number, record| {
                values.clear();
                let record = record.map(|object| flatten("", "", object, &mut values));
                visit(number, record.map(|()| &values)).map_err(io::Error::other)
            });
        result.map_err(|error| failed(&error))
    }

    /// Builds the lookup tables that the templates use. An unreadable or ambiguous entry is an error, because it could
    /// assign an account to the wrong customer.
    pub(crate) fn tables<'t>(&self, templates: impl Iterator<Item = &'t String>) -> Result<Tables, String> {
        let (mut tables, none) = (Tables::new(), Tables::new());
        for (name, table) in self.mapping.tables_of(templates) {
            let (mut entries, key, value) =
                (Values::new(), Template::parse(&table.key)?, Template::parse(&table.value)?);
            if let Some(dataset) = &table.dataset {
                let conditions = Conditions::parse(&table.when)?;
                self.read(dataset, |number, values| {
                    let failed = |cause: String| format!("record {number}, for the lookup {name}: {cause}");
                    let values =
                        values.map_err(|reject| failed(format!("{}: {}", reject.field, reject.reason)))?;
                    if !conditions.hold(values, &none) {
                        return Ok(());
                    }
                    let value = value.render(values, &none).map_err(failed)?;
                    let earlier = entries.insert(key.render(values, &none).map_err(failed)?, value.clone());
                    earlier.filter(|earlier| *earlier != value).map_or(Ok(()), |_| {
                        Err(failed("its key has another value in an earlier record".to_owned()))
                    })
                })?;
            }
            entries.extend(table.values.clone());
            tables.insert(name.clone(), entries);
        }
        Ok(tables)
    }

    /// Starts a thread that maps the extract. An error is its last item.
    pub(crate) fn stream(&self, types: &[RecordType]) -> mpsc::Receiver<Result<Chunk, Error>> {
        let ((sender, receiver), extract, types) = (mpsc::channel(2), self.clone(), types.to_vec());
        tokio::task::spawn_blocking(move || {
            let emit =
                |chunk| sender.blocking_send(Ok(chunk)).map_err(|_| "the pass was cancelled".to_owned());
            // A panic must not look like the end of the extract.
            let result =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| extract.map(&types, &emit)));
            if let Err(error) = result.unwrap_or_else(|_| Err("the mapping failed unexpectedly".to_owned())) {
                let _ = sender.blocking_send(Err(Error(error)));
            }
        });
        receiver
    }

    /// The rules with the index of their type, in the application's order, including the implied ones. The flag marks the latter.
    fn passes(&self, types: &[RecordType]) -> Result<Vec<(usize, RecordRule, bool)>, String> {
        let position = |name: &str| {
            let unknown = || {
                format!(
                    "the application imports no {name:?}; it has {}",
                    join(types.iter().map(|it| &it.name))
                )
            };
            types.iter().position(|it| it.name == name).ok_or_else(unknown)
        };
        let mut passes = Vec::new();
        for rule in &self.mapping.records {
            let index = position(&rule.kind)?;
            if let Some(missing) = types[index].key.iter().find(|name| !rule.fields.contains_key(*name)) {
                return Err(format!("the rule for {} lacks the field {missing}", rule.kind));
            }
            passes.push((index, rule.clone(), false));
            for (kind, sources) in &types[index].implies {
                let fields = sources
                    .iter()
                    .filter_map(|(name, source)| Some((name.clone(), rule.fields.get(source)?.clone())))
                    .collect();
                passes.push((position(kind)?, RecordRule { fields, ..rule.clone() }, true));
            }
        }
        passes.sort_by_key(|(index, ..)| *index);
        Ok(passes)
    }

    fn map(&self, types: &[RecordType], emit: &dyn Fn(Chunk) -> Result<(), String>) -> Result<(), String> {
        let rules = &self.mapping.records;
        let tables =
            self.tables(rules.iter().flat_map(|rule| rule.when.keys().chain(rule.fields.values())))?;
        let (mut keys, mut visited) = (KeySets::default(), HashSet::new());
        for (index, rule, is_implied) in self.passes(types)? {
            let (kind, dataset) = (&types[index], &rule.dataset);
            let (conditions, templates) = (Conditions::parse(&rule.when)?, parse_fields(&rule.fields)?);
            let siblings = rules
                .iter()
                .filter(|other| other.dataset == *dataset)
                .map(|other| Conditions::parse(&other.when));
            let siblings = siblings.collect::<Result<Vec<_>, _>>()?;
            // The first pass over a dataset accounts for the records that no rule can take.
            let is_first = visited.insert(dataset.clone());
            let rejects_unmatched =
                is_first && self.mapping.datasets.get(dataset).is_some_and(|it| !it.skip_unmatched);
            let empty = || Chunk { kind: index, dataset: dataset.clone(), ..Chunk::default() };
            let mut chunk = empty();
            self.read(dataset, |number, values| {
                let rejection = |key, reason, undecodable| Rejection {
                    kind: kind.name.clone(),
                    dataset: dataset.clone(),
                    record: number,
                    key,
                    reason,
                    undecodable,
                };
                match values {
                    Err(reject) if is_first => chunk.rejections.push(rejection(
                        None,
                        format!("{}: {}", reject.field, reject.reason),
                        Some(Box::new(reject)),
                    )),
                    Ok(values) if conditions.hold(values, &tables) => {
                        let fields = templates
                            .iter()
                            .map(|(name, template)| Ok((name.clone(), template.render(values, &tables)?)));
                        match fields.collect::<Result<Fields, String>>() {
                            Ok(record) => match keys.admit(kind, &record, !self.is_delta && !is_implied) {
                                Ok(()) => chunk.records.push((number, record)),
                                Err(reason) => chunk.rejections.push(rejection(
                                    Some(key_of(&kind.key, &record)),
                                    reason,
                                    None,
                                )),
                            },
                            Err(reason) => chunk.rejections.push(rejection(None, reason, None)),
                        }
                    }
                    Ok(values)
                        if rejects_unmatched && !siblings.iter().any(|it| it.hold(values, &tables)) =>
                    {
                        chunk.rejections.push(rejection(
                            None,
                            "record: no rule of the mapping applies".to_owned(),
                            None,
                        ));
                    }
                    _ => {}
                }
                if chunk.records.len() + chunk.rejections.len() < CHUNK_RECORDS {
                    Ok(())
                } else {
                    emit(std::mem::replace(&mut chunk, empty()))
                }
            })?;
            emit(chunk)?;
        }
        Ok(())
    }
}

/// Hashes of the keys seen so far, by type.
#[derive(Default)]
struct KeySets {
    hasher: RandomState,
    seen: HashMap<String, HashSet<u64>>,
}

impl KeySets {
    /// Rejects a duplicate, and a reference to a record that the extract lacks.
    fn admit(&mut self, kind: &RecordType, record: &Fields, checks_references: bool) -> Result<(), String> {
        let hash = |fields: &[String]| self.hasher.hash_one(key_of(fields, record));
        for (other, fields) in kind.references.iter().filter(|_| checks_references) {
            if !self.seen.get(other).is_some_and(|seen| seen.contains(&hash(fields))) {
                return Err(format!("{}: the extract has no such {other}", fields.join("/")));
            }
        }
        let is_new = self.seen.entry(kind.name.clone()).or_default().insert(hash(&kind.key));
        if is_new { Ok(()) } else { Err(format!("{}: duplicates an earlier record", kind.key.join("/"))) }
    }
}
