//! Streams the mapped records of an extract, type by type in the application's order.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, BufReader};
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use dujiang_mainframe::{Reject, for_each_record};
use dujiang_types::import::{Fields, RecordType};
use dujiang_types::validation::join;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use crate::conditions::Conditions;
use crate::error::{Error, MappingError, RecordError};
use crate::items::{Flattener, Values};
use crate::mapping::{Mapping, RecordRule, parse_fields};
use crate::template::{Tables, Template};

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
pub struct RejectedRecord {
    /// The record type that it was to become.
    #[serde(rename = "type")]
    pub kind: String,
    /// A key of the mapping's `datasets`.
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
    pub(crate) rejections: Vec<RejectedRecord>,
}

/// The values of some fields, joined by slashes.
pub(crate) fn key_of(fields: &[String], record: &Fields) -> String {
    fields
        .iter()
        .map(|name| record.get(name).map_or("", String::as_str))
        .collect::<Vec<_>>()
        .join("/")
}

fn type_index(types: &[RecordType], name: &str) -> Result<usize, MappingError> {
    types
        .iter()
        .position(|kind| kind.name == name)
        .ok_or_else(|| MappingError::UnknownType {
            name: name.to_owned(),
            known: join(types.iter().map(|kind| &kind.name)),
        })
}

/// The record that `record` reserves; see [`RecordType::reserves`].
fn reservation(sources: &Fields, record: &Fields) -> Fields {
    sources
        .iter()
        .filter_map(|(name, source)| Some((name.clone(), record.get(source)?.clone())))
        .collect()
}

impl Chunk {
    /// For each type that these records reserve, a chunk with the same record numbers in the same order.
    pub(crate) fn reservations(&self, types: &[RecordType]) -> Result<Vec<Self>, Error> {
        let mut chunks = Vec::new();
        for (name, sources) in &types[self.kind].reserves {
            chunks.push(Self {
                kind: type_index(types, name)?,
                dataset: self.dataset.clone(),
                records: self
                    .records
                    .iter()
                    .map(|(number, record)| (*number, reservation(sources, record)))
                    .collect(),
                rejections: Vec::new(),
            });
        }

        Ok(chunks)
    }
}

impl Extract {
    /// Runs a function that reads datasets on a thread that may block.
    pub(crate) async fn read_with<T: Send + 'static>(
        &self,
        read: fn(&Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let extract = self.clone();
        let task = tokio::task::spawn_blocking(move || read(&extract));
        task.await.map_err(|error| Error::Reader { error })?
    }

    /// Identifies a delta by the SHA-256 of its mapping and datasets; `None` for a full extract. It blocks.
    pub(crate) fn delta_digest(&self) -> Result<Option<String>, Error> {
        if !self.is_delta {
            return Ok(None);
        }

        let mut digest = Sha256::new();
        digest.update(serde_json::to_vec(&self.mapping).map_err(Error::Json)?);
        for dataset in self.mapping.loaded_datasets() {
            let path = self.dir.join(dataset);
            let failed = |error: io::Error| Error::Dataset {
                path: path.clone(),
                error: error.into(),
            };
            let file = File::open(&path).map_err(failed)?;
            digest.update(file.metadata().map_err(failed)?.len().to_be_bytes());

            let mut reader = BufReader::new(file);
            while !reader.fill_buf().map_err(failed)?.is_empty() {
                digest.update(reader.buffer());
                reader.consume(reader.buffer().len());
            }
        }
        Ok(Some(HEXLOWER.encode(&digest.finalize())))
    }

    /// Reads a dataset. It blocks.
    pub(crate) fn read(
        &self,
        dataset: &str,
        mut visit: impl FnMut(u64, Result<&Values, Reject>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (codec, framing) = self.mapping.open(dataset)?;
        let path = self.dir.join(dataset);
        let failed = |error| Error::Dataset {
            path: path.clone(),
            error,
        };
        let file = File::open(&path).map_err(|error| failed(Box::from(error)))?;
        framing
            .check_size(
                file.metadata()
                    .map_err(|error| failed(Box::from(error)))?
                    .len(),
            )
            .map_err(|error| failed(Box::from(error)))?;

        let flattener = Flattener::new(&self.mapping.layout(dataset)?.1);
        let mut values = Values::new();
        let result = for_each_record(
            (&codec, framing),
            BufReader::with_capacity(1 << 18, file),
            |number, record| {
                let record = record.map(|object| flattener.flatten(object, &mut values));
                visit(number, record.map(|()| &values)).map_err(io::Error::other)
            },
        );

        result.map_err(|error| failed(Box::from(error)))
    }

    /// Builds the lookup tables that the templates use. An unreadable or ambiguous entry is an error, because it could
    /// assign an account to the wrong customer.
    pub(crate) fn tables<'t>(
        &self,
        templates: impl Iterator<Item = &'t String>,
    ) -> Result<Tables, Error> {
        let mut tables = Tables::new();
        let none = Tables::new();
        for (name, table) in self.mapping.tables_of(templates) {
            let mut entries = Values::new();
            let key = Template::parse(&table.key)?;
            let value = Template::parse(&table.value)?;
            if let Some(dataset) = &table.dataset {
                let conditions = self.mapping.conditions(dataset, &table.when)?;
                self.read(dataset, |number, values| {
                    let failed = |cause| Error::Lookup {
                        number,
                        name: name.clone(),
                        cause: Box::new(cause),
                    };
                    let values = values
                        .map_err(|reject| failed(RecordError::Undecodable(Box::new(reject))))?;
                    if !conditions.hold(values, &none).map_err(failed)? {
                        return Ok(());
                    }

                    let value = value.render(values, &none).map_err(failed)?;
                    let earlier =
                        entries.insert(key.render(values, &none).map_err(failed)?, value.clone());
                    earlier
                        .filter(|earlier| *earlier != value)
                        .map_or(Ok(()), |_| Err(failed(RecordError::AmbiguousKey)))
                })?;
            }

            entries.extend(table.values.clone());
            tables.insert(name.clone(), entries);
        }

        Ok(tables)
    }

    /// Starts a thread that maps the extract. An error is its last item.
    pub(crate) fn stream(&self, types: &[RecordType]) -> mpsc::Receiver<Result<Chunk, Error>> {
        let (sender, receiver) = mpsc::channel(2);
        let extract = self.clone();
        let types = types.to_vec();
        tokio::task::spawn_blocking(move || {
            let emit = |chunk| {
                sender
                    .blocking_send(Ok(chunk))
                    .map_err(|_| Error::Cancelled)
            };

            // A panic must not look like the end of the extract.
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                extract.map(&types, &emit)
            }));
            if let Err(error) = result.unwrap_or_else(|_| Err(Error::MappingPanicked)) {
                let _ = sender.blocking_send(Err(error));
            }
        });

        receiver
    }

    /// The parsed rules, in the application's order of types.
    fn rules(&self, types: &[RecordType]) -> Result<Vec<Rule<'_>>, MappingError> {
        let mut rules = Vec::new();
        for RecordRule {
            kind,
            dataset,
            when,
            fields,
        } in &self.mapping.records
        {
            let index = type_index(types, kind)?;
            if let Some(missing) = types[index]
                .key
                .iter()
                .find(|name| !fields.contains_key(*name))
            {
                return Err(MappingError::MissingKeyField {
                    kind: kind.clone(),
                    missing: missing.clone(),
                });
            }

            let conditions = self.mapping.conditions(dataset, when)?;
            rules.push(Rule {
                kind: index,
                dataset,
                conditions,
                fields: parse_fields(fields)?,
            });
        }

        rules.sort_by_key(|rule| rule.kind);
        Ok(rules)
    }

    fn map(
        &self,
        types: &[RecordType],
        emit: &dyn Fn(Chunk) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let rules = self.rules(types)?;
        let tables = self.tables(
            self.mapping
                .records
                .iter()
                .flat_map(|rule| rule.when.keys().chain(rule.fields.values())),
        )?;
        let mut keys = KeySets::default();
        let mut visited = HashSet::new();

        for rule in &rules {
            let kind = &types[rule.kind];
            // The first pass over a dataset accounts for the records that no rule can take.
            let is_first = visited.insert(rule.dataset);
            let rejects_unmatched = is_first
                && self
                    .mapping
                    .datasets
                    .get(rule.dataset)
                    .is_some_and(|dataset| !dataset.skip_unmatched);
            let is_unmatched = |values: &Values| {
                let mut siblings = rules.iter().filter(|other| other.dataset == rule.dataset);
                siblings.all(|other| matches!(other.conditions.hold(values, &tables), Ok(false)))
            };

            let empty = || Chunk {
                kind: rule.kind,
                dataset: rule.dataset.to_owned(),
                ..Chunk::default()
            };
            let mut chunk = empty();
            self.read(rule.dataset, |number, values| {
                let mut reject = |key, reason, undecodable| {
                    let dataset = rule.dataset.to_owned();
                    chunk.rejections.push(RejectedRecord {
                        kind: kind.name.clone(),
                        dataset,
                        record: number,
                        key,
                        reason,
                        undecodable,
                    });
                };
                match values {
                    Ok(values) => match rule.apply(values, &tables) {
                        Ok(Some(record)) => {
                            match keys.admit(types, kind, &record, !self.is_delta) {
                                Ok(()) => chunk.records.push((number, record)),
                                Err(error) => reject(
                                    Some(key_of(&kind.key, &record)),
                                    error.to_string(),
                                    None,
                                ),
                            }
                        }
                        Ok(None) if rejects_unmatched && is_unmatched(values) => {
                            reject(
                                None,
                                "record: no rule of the mapping applies".to_owned(),
                                None,
                            );
                        }
                        Ok(None) => {}
                        Err(error) => reject(None, error.to_string(), None),
                    },
                    Err(cause) if is_first => {
                        reject(
                            None,
                            format!("{}: {}", cause.field, cause.reason),
                            Some(Box::new(cause)),
                        );
                    }
                    Err(_) => {}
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

/// A parsed [`RecordRule`].
struct Rule<'a> {
    /// Index into the application's types.
    kind: usize,
    dataset: &'a str,
    conditions: Conditions,
    fields: Vec<(String, Template)>,
}

impl Rule<'_> {
    /// The mapped record, or `None` if the rule does not apply.
    fn apply(&self, values: &Values, tables: &Tables) -> Result<Option<Fields>, RecordError> {
        if !self.conditions.hold(values, tables)? {
            return Ok(None);
        }

        let mut record = Fields::new();
        for (name, template) in &self.fields {
            record.insert(name.clone(), template.render(values, tables)?);
        }
        Ok(Some(record))
    }
}

/// Hashes of the keys seen so far, by type.
#[derive(Default)]
struct KeySets {
    hasher: RandomState,
    seen: HashMap<String, HashSet<u64>>,
}

impl KeySets {
    /// Rejects a duplicate key or reservation, and a reference to a record that the extract lacks.
    fn admit(
        &mut self,
        types: &[RecordType],
        kind: &RecordType,
        record: &Fields,
        checks_references: bool,
    ) -> Result<(), RecordError> {
        for (other, fields) in kind.references.iter().filter(|_| checks_references) {
            let hash = self.hasher.hash_one(key_of(fields, record));
            if !self
                .seen
                .get(other)
                .is_some_and(|seen| seen.contains(&hash))
            {
                return Err(RecordError::DanglingReference {
                    fields: fields.join("/"),
                    other: other.clone(),
                });
            }
        }

        for (name, sources) in &kind.reserves {
            self.insert(
                &types[type_index(types, name)?],
                &reservation(sources, record),
            )?;
        }
        self.insert(kind, record)
    }

    fn insert(&mut self, kind: &RecordType, record: &Fields) -> Result<(), RecordError> {
        let hash = self.hasher.hash_one(key_of(&kind.key, record));
        if self.seen.entry(kind.name.clone()).or_default().insert(hash) {
            return Ok(());
        }

        Err(RecordError::DuplicateKey {
            fields: kind.key.join("/"),
        })
    }
}
