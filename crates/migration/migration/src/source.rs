//! Streams the mapped records of an extract, type by type in the application's order.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, BufReader};
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use dujiang_mainframe::{RecordFormat, Reject, for_each_record};
use dujiang_types::import::{Fields, RecordType};
use dujiang_types::validation::join;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use crate::conditions::Conditions;
use crate::error::{Error, MappingError, RecordError};
use crate::items::{Flattener, Values};
use crate::mapping::{Mapping, RecordRule, parse_fields};
use crate::template::{ANY_KEY, Tables, Template};

/// The number of records that are mapped and handed on together as one chunk, which is about one batch for each of
/// three units.
const CHUNK_RECORDS: usize = 5_000;
const LOOKUP_RECORDS_MAX: u64 = 50_000_000;
/// The memory that all lookups may take together, which is enough for 12 million account numbers.
const LOOKUPS_MIB_MAX: usize = 2_048;
/// An estimate of what the hash table and the allocator add to the text of a lookup's entry.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// The descriptor words of a variable record and of its block.
const DESCRIPTOR_BYTES_MAX: usize = 8;

/// A copy of a legacy system's data: a directory with one file for each dataset.
#[derive(Debug, Clone)]
pub struct Extract {
    /// The mapping that describes how the extract's datasets are read.
    pub mapping: Mapping,
    /// The directory that holds the extract's dataset files, under the names that the mapping gives them.
    pub dir: PathBuf,
    /// The position in the legacy system's log at which the extract was taken; 0 if unknown.
    pub position: u64,
    /// Whether the extract has only changed records. Such records may refer to records outside the extract.
    pub is_delta: bool,
}

/// A record of a legacy dataset that was not loaded, because it could not be decoded or mapped, or because the
/// application rejected it.
#[derive(Debug, Clone, Serialize)]
pub struct RejectedRecord {
    /// The application record type that the record was to become.
    #[serde(rename = "type")]
    pub kind: String,
    /// The legacy dataset that contains the rejected record, named by its key in the mapping's `datasets`.
    pub dataset: String,
    /// The record's number in its dataset, counted from 1.
    pub record: u64,
    /// The record's key, if the key could be computed.
    pub key: Option<String>,
    /// The reason for the rejection. The text starts with the name of the offending field.
    pub reason: String,
    /// The offset and bytes of a field that cannot be decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undecodable: Option<Box<Reject>>,
}

/// Receives the progress of a load, a reconciliation or a replay, and each finding, such as a rejected record or a
/// difference.
pub trait Observer<T>: Send {
    /// Receives one finding, such as a rejected record or a reconciliation difference. Returning an error ends the
    /// load, reconciliation or replay.
    fn found(&mut self, finding: T) -> Result<(), Error>;

    /// Receives the number of records of a type that have been processed so far, after every few thousand records.
    fn progress(&mut self, _kind: &str, _records: u64) {}
}

impl<T: Send> Observer<T> for Vec<T> {
    fn found(&mut self, finding: T) -> Result<(), Error> {
        self.push(finding);
        Ok(())
    }
}

/// A batch of mapped records of one type from one dataset, together with the records that the mapping has rejected
/// among them.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    /// The chunk's record type, as an index into the list of the application's record types.
    pub(crate) kind: usize,
    pub(crate) dataset: String,
    /// The application's records, each with the number of the dataset's record that it was made from, counted from 1.
    pub(crate) records: Vec<(u64, Fields)>,
    pub(crate) rejections: Vec<RejectedRecord>,
}

/// Joins the values that `record` has for `fields` with slashes, as in `0002/17`. A missing field counts as empty.
///
/// If the key has several fields, `/` and `%` within a value are percent-encoded, so that different values never give the
/// same key.
pub(crate) fn key_of(fields: &[String], record: &Fields) -> String {
    let value = |name: &String| record.get(name).map_or("", String::as_str);
    if let [field] = fields {
        return value(field).to_owned();
    }

    let encoded = fields
        .iter()
        .map(|name| value(name).replace('%', "%25").replace('/', "%2F"));
    encoded.collect::<Vec<_>>().join("/")
}

/// Returns the values that [`key_of`] has joined for `fields`.
pub(crate) fn key_values(fields: &[String], key: &str) -> Vec<String> {
    if fields.len() == 1 {
        return vec![key.to_owned()];
    }

    key.split('/')
        .map(|value| value.replace("%2F", "/").replace("%25", "%"))
        .collect()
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

/// Builds the reservation that belongs to `record`: a companion record that claims a unique key for it. `sources` maps
/// each field of the reservation to the field of `record` that is copied; see [`RecordType::reserves`].
fn reservation(sources: &Fields, record: &Fields) -> Fields {
    sources
        .iter()
        .filter_map(|(name, source)| Some((name.clone(), record.get(source)?.clone())))
        .collect()
}

impl Chunk {
    /// Builds the reservations of this chunk's records: the companion records that claim a unique key for each record,
    /// and are loaded before it. Returns one chunk per reserved type, with the same record numbers in the same order.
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

    /// Computes the SHA-256 of a delta's mapping and datasets, which identifies the delta. Returns `None` for a full
    /// extract. This function blocks the thread.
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

    /// Decodes a dataset, and calls `visit` with each record's number and its values or reject. This function blocks
    /// the thread.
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
        let mut reader = BufReader::with_capacity(1 << 18, file);
        framing
            .check_file(&mut reader)
            .map_err(|error| failed(Box::from(error)))?;

        let flattener = Flattener::new(&self.mapping.layout(dataset)?.1);
        let mut values = Values::new();
        let result = for_each_record((&codec, framing), reader, |number, record| {
            let record = record.map(|object| flattener.flatten(object, &mut values));
            visit(number, record.map(|()| &values)).map_err(io::Error::other)
        });

        result.map_err(|error| failed(Box::from(error)))
    }

    /// Builds the lookup tables that the templates use. An unreadable or ambiguous entry is an error, because it could
    /// assign an account to the wrong customer.
    pub(crate) fn tables<'t>(
        &self,
        templates: impl Iterator<Item = &'t String>,
    ) -> Result<Tables, Error> {
        self.tables_within(LOOKUPS_MIB_MAX, templates)
    }

    fn tables_within<'t>(
        &self,
        limit_mib: usize,
        templates: impl Iterator<Item = &'t String>,
    ) -> Result<Tables, Error> {
        let mut tables = Tables::new();
        let none = Tables::new();
        let mut bytes = 0;
        for (name, table) in self.mapping.tables_of(templates) {
            let mut entries = Values::new();
            let key = Template::parse(&table.key)?;
            let value = Template::parse(&table.value)?;
            if let Some(dataset) = &table.dataset {
                self.check_lookup_dataset(name, dataset)?;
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

                    let key = key.render(values, &none).map_err(failed)?;
                    let value = value.render(values, &none).map_err(failed)?;
                    match entries.get(&key) {
                        Some(earlier) if *earlier == value => return Ok(()),
                        Some(_) => return Err(failed(RecordError::AmbiguousKey)),
                        None if key == ANY_KEY => return Err(failed(RecordError::DefaultKey)),
                        None => bytes += key.len() + value.len() + ENTRY_OVERHEAD_BYTES,
                    }
                    if bytes > limit_mib << 20 {
                        let name = name.clone();
                        return Err(Error::LookupsTooLarge { name, limit_mib });
                    }

                    entries.insert(key, value);
                    Ok(())
                })?;
            }

            entries.extend(table.values.clone());
            tables.insert(name.clone(), entries);
        }

        Ok(tables)
    }

    /// Fails if the size of a lookup's dataset shows that it has too many records. A missing file is reported when it
    /// is read.
    fn check_lookup_dataset(&self, name: &str, dataset: &str) -> Result<(), Error> {
        let (codec, framing) = self.mapping.open(dataset)?;
        let record_bytes_max = match framing.format {
            RecordFormat::Fixed(length) => length,
            _ => codec.record_length() + DESCRIPTOR_BYTES_MAX,
        };

        let size = self
            .dir
            .join(dataset)
            .metadata()
            .map_or(0, |file| file.len());
        if size / record_bytes_max as u64 > LOOKUP_RECORDS_MAX {
            return Err(Error::LookupDatasetTooLarge {
                name: name.to_owned(),
                limit: LOOKUP_RECORDS_MAX,
            });
        }
        Ok(())
    }

    /// Starts a thread that maps the extract, and returns the channel on which the chunks arrive. After an error, no
    /// further item is sent.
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

    /// Parses the mapping's [`RecordRule`]s, each of which turns the matching records of a legacy dataset into records of
    /// one application type. The result is in the order of `types`, and a type can have several rules. Fails if a rule
    /// is invalid, for example if it names an unknown type or omits a field of the type's key.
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
        let tables = self.tables(self.mapping.record_templates())?;
        let mut keys = KeySets::default();
        let mut visited = HashSet::new();

        for rule in &rules {
            let kind = &types[rule.kind];
            // Only the first pass over a dataset reports undecodable and unmatched records, so that each is reported
            // once.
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
                            reject(None, RecordError::NoRule.to_string(), None);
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

/// A [`RecordRule`] whose conditions and templates are parsed, ready to turn a dataset's records into application
/// records.
struct Rule<'a> {
    /// The record type that the rule creates, as an index into the list of the application's record types.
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

/// Hashes of the record keys seen so far in an extract, by record type, with which duplicates and references to missing
/// records are found.
#[derive(Default)]
struct KeySets {
    hasher: RandomState,
    seen: HashMap<String, HashSet<u64>>,
}

impl KeySets {
    /// Records the key of `record`. Fails if the key or a reservation duplicates an earlier one, or, with
    /// `checks_references`, if the record refers to a record that the extract lacks.
    fn admit(
        &mut self,
        types: &[RecordType],
        kind: &RecordType,
        record: &Fields,
        checks_references: bool,
    ) -> Result<(), RecordError> {
        if checks_references {
            for (other, fields) in &kind.references {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_have_a_budget() {
        let dir = tempfile::tempdir().unwrap();
        let mapping = r#"
            datasets: { DATA: { copybook: data } }
            copybooks: { data: "01 R. 05 KEY-1 PIC 9(4) COMP-4." }
            lookups: { all: { dataset: DATA, key: "${KEY-1}", value: x } }"#;
        let extract = Extract {
            mapping: dujiang_yaml::parse(mapping).unwrap(),
            dir: dir.path().to_owned(),
            position: 0,
            is_delta: false,
        };
        let read = |records: u16| {
            let bytes: Vec<u8> = (0..records).flat_map(u16::to_be_bytes).collect();
            std::fs::write(dir.path().join("DATA"), bytes).unwrap();
            extract.tables_within(1, ["${A|lookup:all}".to_owned()].iter())
        };

        assert_eq!(read(7_000).unwrap()["all"].len(), 7_000);
        let error = read(8_000).unwrap_err().to_string();
        assert!(error.contains("need more than 1 MiB"), "{error}");
    }

    #[test]
    fn keys_keep_their_values_apart() {
        let cases: [(&[&str], &str); 5] = [
            (&["0002", "17"], "0002/17"),
            (&["a/b", "c"], "a%2Fb/c"),
            (&["a", "b/c"], "a/b%2Fc"),
            (&["a%2Fb", "c"], "a%252Fb/c"),
            (&["a/b"], "a/b"),
        ];
        for (values, expected) in cases {
            let fields: Vec<String> = (0..values.len()).map(|index| index.to_string()).collect();
            let owned = values.iter().map(|value| (*value).to_owned());
            let record: Fields = fields.iter().cloned().zip(owned).collect();

            assert_eq!(key_of(&fields, &record), expected);
            assert_eq!(key_values(&fields, expected), values);
        }
    }
}
