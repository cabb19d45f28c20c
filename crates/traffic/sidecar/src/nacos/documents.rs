//! Follows the files in which the agent delivers the application's configuration documents and secrets.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use dujiang_api::bindings::SECRETS_FILE;
use dujiang_api::config::documents::{DOCUMENTS_FILE, Documents};
use dujiang_service::files;
use dujiang_types::{Code, Problem};

/// The inode and the modification time of a file; `None` if the file does not exist.
type Stamp = Option<(u64, i64, i64)>;

pub(super) struct DocumentFiles {
    dir: PathBuf,
    /// The stamps of both files before they were last read; `None` until they have been read.
    stamps: Option<[Stamp; 2]>,
    documents: Documents,
    secrets: BTreeMap<String, String>,
}

impl DocumentFiles {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            stamps: None,
            documents: Documents::default(),
            secrets: BTreeMap::new(),
        }
    }

    /// Reads the files again if the agent has replaced one of them, and returns whether it has. After an error, the
    /// previous documents stay in use.
    pub(super) fn reload(&mut self) -> io::Result<bool> {
        let stamps = [DOCUMENTS_FILE, SECRETS_FILE].map(|name| {
            let file = self.dir.join(name).metadata().ok()?;
            Some((file.ino(), file.mtime(), file.mtime_nsec()))
        });
        if self.stamps == Some(stamps) {
            return Ok(false);
        }

        let documents = files::read_json(&self.dir.join(DOCUMENTS_FILE))?;
        self.secrets = files::read_json(&self.dir.join(SECRETS_FILE))?.unwrap_or_default();
        self.documents = documents.unwrap_or_default();
        self.stamps = Some(stamps);
        Ok(true)
    }

    /// The text of a document with its secrets; `None` if the document does not exist.
    ///
    /// A document that cannot be read is an error. If the document counted as missing, the program would silently run with
    /// its defaults.
    pub(super) fn content(&self, group: &str, data_id: &str) -> Result<Option<String>, Problem> {
        if self.stamps.is_none() {
            return Err(Problem::new(
                Code::Internal,
                "the sidecar cannot read the configuration; see `dujiang app logs`",
            ));
        }

        self.documents
            .render(group, data_id, &self.secrets)
            .map_err(|error| Problem::new(Code::Internal, error.to_string()))
    }
}
