//! Objects as files below a directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_service::files;

use crate::compression::OBJECT_BYTES_MAX;
use crate::error::Error;

/// The extension of a file that is still being written.
const UNFINISHED: &str = "new";

#[derive(Debug)]
pub(crate) struct Directory {
    pub(crate) root: PathBuf,
}

impl Directory {
    /// Runs `work` on the path of `key`, on a blocking thread. A missing root directory is an error, so that it is not
    /// mistaken for an empty repository.
    async fn access<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let root = self.root.clone();
        let path = root.join(key);
        let task = tokio::task::spawn_blocking(move || {
            fs::metadata(&root).map_err(|source| Error::File { path: root, source })?;
            work(&path).map_err(|source| Error::File { path, source })
        });

        task.await.map_err(|panic| Error::File {
            path: self.root.clone(),
            source: io::Error::other(panic),
        })?
    }

    pub(crate) async fn put(&self, key: &str, content: Vec<u8>, mode: u32) -> Result<(), Error> {
        self.access(key, move |path| {
            create_durably(files::parent(path))?;
            files::write_durably(path, &content, mode)
        })
        .await
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        self.access(key, |path| match files::if_exists(fs::metadata(path))? {
            Some(file) if file.len() > OBJECT_BYTES_MAX => Err(io::ErrorKind::FileTooLarge.into()),
            _ => files::if_exists(fs::read(path)),
        })
        .await
    }

    pub(crate) async fn list(&self, dir: &str) -> Result<Vec<String>, Error> {
        self.access(dir, |path| {
            let mut names = Vec::new();
            for entry in files::if_exists(fs::read_dir(path))?.into_iter().flatten() {
                let name = entry?.file_name();
                if Path::new(&name)
                    .extension()
                    .is_none_or(|extension| extension != UNFINISHED)
                {
                    names.push(name.to_string_lossy().into_owned());
                }
            }
            Ok(names)
        })
        .await
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<(), Error> {
        let is_nested = key.contains('/');
        self.access(key, move |path| {
            files::remove_file(path)?;

            // As in a bucket, a directory disappears with its last object. The removal fails harmlessly while other
            // objects remain.
            if is_nested {
                let _ = fs::remove_dir(files::parent(path));
            }
            Ok(())
        })
        .await
    }
}

fn create_durably(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? {
        return Ok(());
    }

    create_durably(files::parent(dir))?;
    files::create_private_dir(dir)?;
    files::sync_dir(files::parent(dir))
}
