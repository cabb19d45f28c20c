//! Reads and unpacks a JAR, a WAR or another ZIP archive.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Cursor, Read, Seek};
use std::path::Path;

use dujiang_api::application::paths::is_inside;
use dujiang_artifact::{PACKAGE_BYTES_MAX, sha256};
use dujiang_service::files;
use zip::ZipArchive;

/// The directories in which Spring Boot and the Servlet specification put libraries.
const LIBRARY_DIRS: [&str; 3] = ["BOOT-INF/lib/", "WEB-INF/lib/", "WEB-INF/lib-provided/"];
/// The files in which Maven's plugins record the time of a build.
const BUILD_RECORDS: [&str; 3] = [
    "/pom.properties",
    "/build-info.properties",
    "/git.properties",
];

/// The file name of the library at the path `entry` of an archive; `None` for any other entry.
pub(super) fn library_name(entry: &str) -> Option<&str> {
    LIBRARY_DIRS.iter().find_map(|dir| entry.strip_prefix(dir))
}

pub(super) struct Archive<R = BufReader<File>> {
    zip: ZipArchive<R>,
    /// The index of each file, by path. Directories are omitted.
    entries: BTreeMap<String, usize>,
}

impl Archive {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // Opening a FIFO would block forever.
        if !path.metadata()?.is_file() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Self::new(BufReader::new(File::open(path)?))
    }
}

impl<R: Read + Seek> Archive<R> {
    fn new(reader: R) -> io::Result<Self> {
        let zip = ZipArchive::new(reader)?;
        // Java reads names as UTF-8, whatever their flags say.
        let names = zip
            .file_names_raw()
            .map(|name| String::from_utf8_lossy(name).into_owned());
        let entries = names
            .zip(0..)
            .filter(|(name, _)| !name.ends_with('/'))
            .collect();
        Ok(Self { zip, entries })
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.entries.keys().cloned().collect()
    }

    /// The content of a file in the archive; empty if there is no such file.
    pub(super) fn bytes(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(index) = self.entries.get(path) {
            self.zip
                .by_index(*index)?
                .take(PACKAGE_BYTES_MAX)
                .read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    }

    /// The content of a file in the first library that has the file, in the order of the class path; empty if no library
    /// has the file.
    pub(super) fn bytes_in_library(&mut self, path: &str) -> io::Result<Vec<u8>> {
        let mut entries = self.paths();
        entries.retain(|entry| library_name(entry).is_some());
        entries.sort_by_key(|entry| self.entries[entry]);

        for entry in entries {
            // A file among the libraries need not be an archive.
            if let Ok(mut library) = Archive::new(Cursor::new(self.bytes(&entry)?))
                && library.entries.contains_key(path)
            {
                return library.bytes(path);
            }
        }
        Ok(Vec::new())
    }

    /// The bytes of an entry, such as a class, as text in which ASCII names can be searched.
    pub(super) fn text(&mut self, path: &str) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(path)?).into_owned())
    }

    /// The manifest's `Main-Class`. In a manifest, a line that starts with a space continues the previous line.
    pub(super) fn main_class(&mut self) -> io::Result<Option<String>> {
        let manifest = self
            .text("META-INF/MANIFEST.MF")?
            .replace('\r', "")
            .replace("\n ", "");
        let class = manifest
            .lines()
            .find_map(|line| line.strip_prefix("Main-Class:"));
        Ok(class.map(|class| class.trim().to_owned()))
    }

    pub(super) fn is_web_archive(&self) -> bool {
        self.entries.keys().any(|path| path.starts_with("WEB-INF/"))
    }

    /// Unpacks the files into `dir`, each at the path that `rename` returns, if any. Fails for a path that leaves `dir`,
    /// and beyond 1 GiB in total.
    pub(super) fn unpack(
        &mut self,
        dir: &Path,
        rename: impl Fn(&str) -> Option<String>,
    ) -> io::Result<()> {
        let mut remaining = PACKAGE_BYTES_MAX;
        for (path, index) in &self.entries {
            let Some(name) = rename(path) else { continue };
            if !is_inside(&name) {
                return Err(io::Error::other(format!(
                    "{name:?} is not a relative path without `.` and `..`"
                )));
            }

            let target = dir.join(name);
            fs::create_dir_all(files::parent(&target))?;
            remaining -= io::copy(
                &mut self.zip.by_index(*index)?.take(remaining),
                &mut File::create(target)?,
            )?;
            if remaining == 0 {
                return Err(io::Error::other("the files exceed 1 GiB"));
            }
        }

        Ok(())
    }

    /// A digest of the names, sizes and checksums of the files, which is the same for two builds of the same source.
    /// The nested JARs in `rebuilt` have new timestamps after each build, so their files are compared instead.
    pub(super) fn fingerprint(&mut self, rebuilt: &BTreeSet<String>) -> io::Result<String> {
        let mut lines = Vec::new();
        for (path, index) in self.entries.clone() {
            if library_name(&path).is_some_and(|name| rebuilt.contains(name)) {
                let nested =
                    Archive::new(Cursor::new(self.bytes(&path)?))?.fingerprint(&BTreeSet::new())?;
                lines.push(format!("{path} {nested}"));
            } else if !BUILD_RECORDS.iter().any(|record| path.ends_with(record)) {
                let entry = self.zip.by_index_raw(index)?;
                lines.push(format!("{path} {} {}", entry.size(), entry.crc32()));
            }
        }

        Ok(sha256(lines.join("\n").as_bytes()))
    }
}
