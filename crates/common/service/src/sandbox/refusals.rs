//! Refuses the writes of a program outside its writable paths, and names those paths even if the program ignores the error.
//!
//! A read-only mount would tell only the program. The kernel's means to observe a failed call either stop the program
//! for each call, as seccomp and ptrace do, or trace the whole host. The root is therefore an overlay whose upper layer
//! is a **full** tmpfs, in which the supervisor finds each name that the program creates. [`OpenGuard`] refuses a new file
//! when it is opened. On a kernel that does not support that, the file's first byte fails with `ENOSPC`. Reads go to the
//! lower layer, and never wait for the supervisor.
//!
//! The release's own files belong to root, in sticky directories, so the program can neither change nor remove them. Such
//! an attempt leaves no trace, so only the program's [messages](release_errors) name the file.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{env, io, thread};

use serde::{Deserialize, Serialize};

use super::layout::below;
use super::mount_namespace::{run, script};
use super::open_guard::OpenGuard;
use super::release_errors;
use super::spec::APP_DIR;
use crate::process::{ENV_RECORD, REFUSALS_EXTENSION};
use crate::{files, lock};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PATHS_MAX: usize = 3;
const PATH_CHARS_MAX: usize = 200;

/// Mounts the overlay on `root`. The tmpfs has one page, which the file `full` takes.
const MOUNT: &str = "
mkdir refused
mount -n -t tmpfs -o size=1,nr_inodes=4096,mode=700,nosuid,nodev tmpfs refused
echo > refused/full
mkdir refused/upper refused/work
chown --reference=root refused/upper
chmod --reference=root refused/upper
mount -n -t overlay -o lowerdir=root,upperdir=refused/upper,workdir=refused/work,nosuid,nodev overlay root";

/// Up to three paths that the program of the process with the record `record` could not write, also before a restart.
/// A path starts with `./`, `~/` or `/`, and a directory ends with a slash.
pub fn read_refused_writes(record: &Path) -> Vec<String> {
    let list = files::read_json::<List>(&record.with_extension(REFUSALS_EXTENSION));
    list.unwrap_or_default().map_or_default(|list| list.refused)
}

/// The content of the file. A running supervisor of version 0.2 puts a plain array there, whose writes have succeeded.
#[derive(Serialize, Deserialize)]
struct List {
    refused: Vec<String>,
}

/// The names that a program has created outside its writable paths.
#[derive(Debug)]
pub(super) struct Refusals {
    /// The overlay's upper layer.
    upper: File,
    mounted_at: SystemTime,
    /// The release's files, on the host. `None` if the root is an image.
    release: Option<PathBuf>,
    /// Whether a tool such as `jcmd` has tried its marker file in the working directory, before it used `/tmp`.
    has_attach_file: AtomicBool,
    home: PathBuf,
    /// The file for [`read_refused_writes`], if an agent has started this process.
    list: Option<PathBuf>,
    found: Mutex<Vec<String>>,
}

impl Refusals {
    /// Mounts the overlay on the directory `root`, which must have that name, in the current mount namespace. A thread
    /// watches the overlay until the result is dropped.
    pub(super) fn mount(root: &Path, home: &Path, has_release: bool) -> io::Result<Arc<Self>> {
        let dir = files::parent(root);
        let mut command = script(MOUNT);
        command.current_dir(dir);
        run(command)?;

        let upper = File::open(dir.join("refused/upper"))?;
        let guard = OpenGuard::new(&upper, File::open(root)?)
            .inspect_err(
                |error| tracing::debug!(%error, "a refused file can be opened on this host"),
            )
            .ok();
        let record = env::var_os(ENV_RECORD).map(PathBuf::from);
        let refusals = Arc::new(Self {
            mounted_at: upper.metadata()?.modified()?,
            upper,
            release: has_release.then(|| below(root, APP_DIR)),
            has_attach_file: AtomicBool::default(),
            home: home.to_owned(),
            list: record.map(|record| record.with_extension(REFUSALS_EXTENSION)),
            found: Mutex::default(),
        });

        let watched = Arc::downgrade(&refusals);
        let collect = move || watched.upgrade().map(|refusals| refusals.collect());
        let watch = move || {
            while collect().is_some() {
                match &guard {
                    Some(guard) => guard.serve(POLL_INTERVAL, || drop(collect())),
                    None => thread::sleep(POLL_INTERVAL),
                }
            }
        };
        thread::Builder::new()
            .name("refusals".to_owned())
            .spawn(watch)?;
        Ok(refusals)
    }

    /// Returns the first refused paths.
    pub(super) fn collect(&self) -> Vec<String> {
        let upper = PathBuf::from(format!("/proc/self/fd/{}", self.upper.as_raw_fd()));
        self.extend(|found| self.search(&upper, Path::new("/"), found))
    }

    /// Looks in a part of the program's output for files of the release that the program could not change.
    pub(super) fn read_output(&self, part: &[u8]) {
        let Some(release) = &self.release else { return };
        let text = String::from_utf8_lossy(part);
        self.extend(|found| {
            for path in release_errors::files_in(&text, release) {
                self.add(&Path::new(APP_DIR).join(path), false, found);
            }
        });
    }

    /// Lets `find` add paths unless the list is full, and tells the log and the agent about the new ones.
    fn extend(&self, find: impl FnOnce(&mut Vec<String>)) -> Vec<String> {
        let mut found = lock(&self.found);
        let known = found.len();
        if known < PATHS_MAX {
            find(&mut found);
        }

        for path in &found[known..] {
            tracing::warn!(path, "a write outside `paths` of dujiang.yaml fails");
        }
        if found.len() > known
            && let Some(list) = &self.list
            && let Err(error) = files::write_json(
                list,
                &List {
                    refused: found.clone(),
                },
            )
        {
            tracing::warn!(%error, "cannot report a refused write");
        }
        found.clone()
    }

    /// Enters only root's directories, which the program cannot replace. Of the program's own directories, the outermost
    /// is the path to declare.
    fn search(&self, upper: &Path, dir: &Path, found: &mut Vec<String>) {
        let place = below(upper, dir);
        let mut has_own_entry = false;
        for entry in fs::read_dir(&place).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else {
                continue;
            };

            let path = dir.join(entry.file_name());
            if entry
                .file_name()
                .as_encoded_bytes()
                .starts_with(b".attach_pid")
            {
                self.has_attach_file.store(true, Ordering::Relaxed);
            } else if metadata.uid() != 0 {
                has_own_entry = true;
                // A socket or a link needs no space, and Python runs without its cache.
                if (metadata.is_file() || metadata.is_dir()) && !path.ends_with("__pycache__") {
                    self.add(&path, metadata.is_dir(), found);
                }
            } else if metadata.is_dir() {
                self.search(upper, &path, found);
            }
        }

        // Many programs remove a file that they could not fill, which leaves only the directory's time. Elsewhere,
        // bubblewrap's mount points change that time too.
        if !has_own_entry
            && found.is_empty()
            && self.release.is_some()
            && !self.has_attach_file.load(Ordering::Relaxed)
            && (dir.starts_with(APP_DIR) || dir.starts_with(&self.home))
            && let Ok(metadata) = fs::metadata(&place)
            && metadata.modified().is_ok_and(|at| at > self.mounted_at)
        {
            self.add(dir, true, found);
        }
    }

    fn add(&self, path: &Path, is_dir: bool, found: &mut Vec<String>) {
        let relative =
            |base: &Path, sign| Some(Path::new(sign).join(path.strip_prefix(base).ok()?));
        let path = relative(Path::new(APP_DIR), ".")
            .filter(|_| self.release.is_some())
            .or_else(|| relative(&self.home, "~"))
            .unwrap_or_else(|| path.to_owned());

        let text = path.to_string_lossy();
        let printable = text.chars().filter(|character| !character.is_control());
        let mut name: String = printable.take(PATH_CHARS_MAX).collect();
        if is_dir && !name.ends_with('/') {
            name.push('/');
        }

        if found.len() < PATHS_MAX && !found.contains(&name) {
            found.push(name);
        }
    }
}
