//! Reads the configuration documents that Nacos has exported, from a ZIP archive, from the unpacked directory, or from SQL.
//!
//! Every version of Nacos stores a document as the file `GROUP/DATA_ID`. The application of a document is in
//! `.metadata.yml`, or in the older format's `.meta.yml`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use dujiang_api::config::documents::{DEFAULT_GROUP, Texts, key};
use dujiang_types::text::{self, TextError};
use serde::Deserialize;

use crate::sql_rows::{self, Row};

const BYTES_MAX: usize = 16 << 20;
const METADATA_FILE: &str = ".metadata.yml";
const OLD_METADATA_FILE: &str = ".meta.yml";

/// The reason why a Nacos export cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ExportError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the export is damaged or exceeds 16 MiB; export the documents again")]
    Damaged,
    #[error("{0}: {1}")]
    Encoding(String, TextError),
    #[error("{0} does not have the form GROUP/DATA_ID; give the export of one namespace")]
    Layout(String),
    #[error("the export lists {0}, but lacks that file; export the documents again")]
    Missing(String),
    #[error("the export has no documents; expected files such as DEFAULT_GROUP/orders.yaml")]
    Empty,
    #[error(
        "line {0} has a row of config_info that is not a list of plain values, with a column for each; dump the table with mysqldump"
    )]
    Row(usize),
    #[error("the documents are in the namespaces [{0}]; choose one with --namespace")]
    Namespace(String),
    #[error("{0} is encrypted; export the documents from the console of Nacos")]
    Encrypted(String),
}

#[derive(Deserialize)]
struct Metadata {
    metadata: Vec<MetadataItem>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MetadataItem {
    group: String,
    data_id: String,
    app_name: Option<String>,
}

/// The exported documents of one Nacos namespace.
#[derive(Default)]
pub struct NacosExport {
    /// The original texts, including their passwords, by `GROUP/DATA_ID`.
    pub documents: Texts,
    /// The application that Nacos has recorded for a document, by `GROUP/DATA_ID`.
    pub applications: BTreeMap<String, String>,
}

impl std::fmt::Debug for NacosExport {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_list()
            .entries(self.documents.keys())
            .finish()
    }
}

impl NacosExport {
    /// Reads the ZIP archive, the directory or the `*.sql` file at `path`. Fails rather than leave out a document.
    pub fn read(path: &Path, namespace: Option<&str>) -> Result<Self, ExportError> {
        let mut budget = BYTES_MAX;
        if path
            .extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("sql"))
        {
            let bytes = read_file(path, &mut budget)?;
            let sql = text::decode(&bytes)
                .map_err(|error| ExportError::Encoding("the file".to_owned(), error))?;
            return Self::of_sql(&sql, namespace);
        }
        if !path.is_dir() {
            let archive = read_file(path, &mut budget)?;
            return Self::of_files(
                dujiang_sbom::unzip(&archive, BYTES_MAX).ok_or(ExportError::Damaged)?,
            );
        }

        let mut files = BTreeMap::new();
        let mut pending = vec![String::new()];
        while let Some(prefix) = pending.pop() {
            for entry in fs::read_dir(path.join(&prefix))? {
                let entry = entry?;
                let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
                if is_ignored(&name) {
                    continue;
                }

                if entry.file_type()?.is_dir() {
                    pending.push(name + "/");
                } else {
                    files.insert(name, read_file(&entry.path(), &mut budget)?);
                }
            }
        }

        Self::of_files(files)
    }

    /// Reads the rows that `sql` inserts into the table `config_info`. `namespace` is needed if they are in several.
    pub fn of_sql(sql: &str, namespace: Option<&str>) -> Result<Self, ExportError> {
        // Nacos 3 has renamed the default namespace.
        let named = |id: &str| if id.is_empty() { "public" } else { id }.to_owned();
        let mut namespaces = BTreeMap::<String, Vec<Row>>::new();
        for row in sql_rows::read(sql, "config_info").map_err(ExportError::Row)? {
            namespaces
                .entry(named(row.get("tenant_id").map_or("", String::as_str)))
                .or_default()
                .push(row);
        }

        let ids = dujiang_types::validation::join(namespaces.keys());
        let rows = match namespace {
            _ if namespaces.is_empty() => return Err(ExportError::Empty),
            Some(id) => namespaces.remove(&named(id)),
            None if namespaces.len() == 1 => namespaces.into_values().next(),
            None => None,
        };

        let mut export = Self::default();
        for mut row in rows.ok_or(ExportError::Namespace(ids))? {
            let mut take = |column| {
                row.remove(column)
                    .filter(|value: &String| !value.is_empty())
            };
            let group = take("group_id").unwrap_or_else(|| DEFAULT_GROUP.to_owned());
            let name = key(&group, &take("data_id").ok_or(ExportError::Damaged)?);
            if take("encrypted_data_key").is_some() {
                return Err(ExportError::Encrypted(name));
            }
            export
                .applications
                .extend(take("app_name").map(|application| (name.clone(), application)));
            export
                .documents
                .insert(name, take("content").unwrap_or_default());
        }
        Ok(export)
    }

    fn of_files(mut files: BTreeMap<String, Vec<u8>>) -> Result<Self, ExportError> {
        files.retain(|name, _| !is_ignored(name));
        while let Some(folder) = enclosing_folder(&files) {
            let inner = |(name, bytes): (String, _)| (name[folder.len()..].to_owned(), bytes);
            files = files.into_iter().map(inner).collect();
        }

        let mut documents = Texts::new();
        for (name, bytes) in files.into_iter().filter(|(name, _)| !is_ignored(name)) {
            let text =
                text::decode(&bytes).map_err(|error| ExportError::Encoding(name.clone(), error))?;
            documents.insert(name, text.into_owned());
        }

        let metadata = documents.remove(METADATA_FILE);
        let old_metadata = documents.remove(OLD_METADATA_FILE).unwrap_or_default();
        if let Some(name) = documents.keys().find(|name| name.split('/').count() != 2) {
            return Err(ExportError::Layout(name.clone()));
        }
        if documents.is_empty() {
            return Err(ExportError::Empty);
        }

        // A line of the older format is `GROUP.DATA_ID.app=NAME`, with `~` for the last dot of the data id.
        let old_names: BTreeMap<String, &str> = old_metadata
            .lines()
            .filter_map(|line| line.split_once(".app="))
            .map(|(document, application)| (document.replace('~', "."), application))
            .collect();
        let mut applications = BTreeMap::new();
        for name in documents.keys() {
            if let Some(application) = old_names.get(&name.replace('/', ".")) {
                applications.insert(name.clone(), (*application).to_owned());
            }
        }

        if let Some(text) = metadata {
            let parsed: Metadata =
                dujiang_yaml::parse_foreign(&text).map_err(|_| ExportError::Damaged)?;
            for item in parsed.metadata {
                let name = key(&item.group, &item.data_id);
                if !documents.contains_key(&name) {
                    return Err(ExportError::Missing(name));
                }
                applications.extend(item.app_name.map(|application| (name, application)));
            }
        }

        Ok(Self {
            documents,
            applications,
        })
    }

    /// Chooses among `candidates` the application that owns the document `key`: the application that Nacos has
    /// recorded, or else the longest `NAME` of a data id `NAME[-PROFILE][.EXTENSION]`. `None` for a shared document.
    pub fn owner<'a>(&self, key: &str, candidates: &'a [String]) -> Option<&'a str> {
        let (_, data_id) = key.split_once('/')?;
        let starts_data_id = |name: &&String| {
            data_id
                .strip_prefix(name.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', '.']))
        };

        let recorded = candidates
            .iter()
            .find(|name| self.applications.get(key) == Some(name));
        let named = candidates
            .iter()
            .filter(starts_data_id)
            .max_by_key(|name| name.len());
        recorded.or(named).map(String::as_str)
    }
}

/// The folder, with its slash, that holds all files of an export that was unpacked and packed again.
fn enclosing_folder(files: &BTreeMap<String, Vec<u8>>) -> Option<String> {
    let nested = files.keys().find(|name| name.split('/').count() > 2)?;
    let folder = nested.split_inclusive('/').next()?;
    let holds_all = files.keys().all(|name| name.starts_with(folder));
    holds_all.then(|| folder.to_owned())
}

/// Whether a file was added by a tool such as Git or a file manager.
fn is_ignored(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let is_hidden = path.starts_with('.') && ![METADATA_FILE, OLD_METADATA_FILE].contains(&path);

    is_hidden
        || path.starts_with("__MACOSX")
        || path.contains("/.git/")
        || [".DS_Store", "Thumbs.db", "desktop.ini"].contains(&name)
}

/// Reads a regular file, and subtracts its size from `budget`.
fn read_file(path: &Path, budget: &mut usize) -> Result<Vec<u8>, ExportError> {
    if !path.metadata()?.is_file() {
        return Err(ExportError::Damaged);
    }

    let mut bytes = Vec::new();
    File::open(path)?
        .take(*budget as u64 + 1)
        .read_to_end(&mut bytes)?;
    *budget = budget
        .checked_sub(bytes.len())
        .ok_or(ExportError::Damaged)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const METADATA: &[u8] = b"metadata:\n- appName: stock\n  dataId: db.a.yml\n  desc: null\n  group: G\n  type: yaml\n";

    fn export(files: &[(&str, &[u8])]) -> Result<NacosExport, ExportError> {
        NacosExport::of_files(
            files
                .iter()
                .map(|(name, bytes)| ((*name).to_owned(), bytes.to_vec()))
                .collect(),
        )
    }

    #[test]
    fn assigns_documents_by_metadata_and_by_name() {
        let candidates = ["order", "order-api", "stock"].map(String::from);
        for metadata in [
            (METADATA_FILE, METADATA),
            (OLD_METADATA_FILE, b"G.db.a~yml.app=stock\r\n"),
        ] {
            let export = export(&[metadata, ("G/db.a.yml", b"a: 1")]).unwrap();
            assert_eq!(export.documents.len(), 1);

            for (key, owner) in [
                ("G/db.a.yml", Some("stock")),
                ("G/order", Some("order")),
                ("G/order-api-dev.yml", Some("order-api")),
                ("G/orders.yml", None),
            ] {
                assert_eq!(export.owner(key, &candidates), owner, "{key}");
            }
        }
    }

    #[test]
    fn reads_an_export_that_was_packed_again() {
        let export = export(&[
            ("a/export/.metadata.yml", METADATA),
            ("a/export/G/db.a.yml", b"a: \xcd\xf5\xb7\xbc"),
            ("a/export/G/Thumbs.db", b"\0"),
            ("a/export/.git/objects/pack", b"\0"),
            ("a/.DS_Store", b"\0"),
            ("__MACOSX/a/._export", b"\0"),
        ])
        .unwrap();

        let documents: Vec<_> = export.documents.into_iter().collect();
        assert_eq!(documents, [("G/db.a.yml".into(), "a: 王芳".into())]);
        assert_eq!(export.applications["G/db.a.yml"], "stock");
    }

    #[test]
    fn refuses_an_export_that_it_cannot_read_completely() {
        assert!(matches!(export(&[]), Err(ExportError::Empty)));
        assert!(matches!(
            export(&[("dev/G/a", b""), ("prod/G/a", b"")]),
            Err(ExportError::Layout(_))
        ));
        assert!(matches!(
            export(&[("G/a", b"\0")]),
            Err(ExportError::Encoding(..))
        ));
        assert!(matches!(
            export(&[("G/a", b""), (METADATA_FILE, METADATA)]),
            Err(ExportError::Missing(_))
        ));
    }

    #[test]
    fn rows_of_one_namespace_become_documents() {
        let sql = "insert into config_info(data_id, group_id, content, app_name, tenant_id) values
            ('a.yml', 'G', 'a: 1\\n', 'orders', ''), ('b.yml', NULL, 'b: 2', '', 'public'), ('a.yml', 'G', 'a: 3', NULL, 'prod');";

        let export = NacosExport::of_sql(sql, Some("public")).unwrap();
        let expected = [("DEFAULT_GROUP/b.yml", "b: 2"), ("G/a.yml", "a: 1\n")];
        assert_eq!(
            export.documents,
            expected
                .map(|(key, text)| (key.to_owned(), text.to_owned()))
                .into()
        );
        assert_eq!(
            export.applications,
            [("G/a.yml".to_owned(), "orders".to_owned())].into()
        );

        for namespace in [None, Some("test")] {
            let error = NacosExport::of_sql(sql, namespace).unwrap_err().to_string();
            assert!(error.contains("[prod, public]"), "{error}");
        }
    }
}
