//! The places at which a program may write files. All other files of its sandbox are read-only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The storage behind each writable path. A relative path starts at the working directory.
pub type Paths = BTreeMap<String, PathStorage>;

/// The working directory of a program in a sandbox.
pub const WORKDIR: &str = "/app";
/// The home directory of a program in a sandbox with read-only files.
pub const HOME: &str = "/home/app";
/// The directory in which nginx looks for pages by default.
pub const NGINX_PAGES: &str = "/usr/share/nginx/html";
/// The most paths that an application can declare. Each path is a mount.
pub const PATHS_MAX: usize = 32;
const PATH_BYTES_MAX: usize = 200;

/// The usual places of logs, temporary files and caches, which are scratch space without a declaration.
#[rustfmt::skip]
pub const USUAL_SCRATCH: &[&str] = &[
    "./logs", "./log", "./tmp", "./temp", "./.cache", "./node_modules/.cache", "./.next/cache", "./.java/tomcat/work",
    "/logs", "/data/logs", "/data/applogs", "/run", "/var/cache", "/var/log", "/var/run", "/var/tmp",
    "~/logs", "~/.cache", "~/.dubbo", "~/.gunicorn", "~/.java", "~/.npm", "~/.rocketmq_offsets", "~/nacos",
];

/// The directories that every sandbox gets from the platform. A path can neither contain one nor lie in one.
#[rustfmt::skip]
pub const RESERVED: &[&str] = &["/.dujiang", "/dev", "/proc", "/shared", "/sys", "/tmp", "/volume"];
/// The further such directories of a sandbox without a root image.
#[rustfmt::skip]
const RESERVED_FOR_HOST: &[&str] = &[
    "/bin", "/etc", "/lib", "/lib32", "/lib64", "/sbin",
    "/usr/bin", "/usr/include", "/usr/lib", "/usr/lib64", "/usr/libexec", "/usr/sbin", "/usr/share",
    "/usr/local/bin", "/usr/local/include", "/usr/local/lib", "/usr/local/lib64", "/usr/local/libexec",
    "/usr/local/sbin", "/usr/local/share", "/dujiang", "/opt/dujiang",
];

/// Where the files below a path are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PathStorage {
    /// The instance's own disk space, which a restart discards.
    Scratch,
    /// The application's volume.
    Volume,
    /// The application's shared volume.
    Shared,
}

/// The reason why a path cannot be made writable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum PathError {
    #[error(
        "must be a path of at most 200 bytes, such as ./uploads, ~/data or /data/uploads, without `..`, `$`, wildcards and control characters"
    )]
    Malformed,
    #[error("overlaps {0}, which the platform provides; choose another directory")]
    Reserved(&'static str),
}

/// A key of `paths`, as the program's sandbox sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The absolute path, without `.` and `..`.
    pub path: PathBuf,
    /// Whether the name is that of a file, such as `app.db`. A final slash makes any name a directory.
    pub is_file: bool,
}

impl Location {
    /// Resolves `text` against the working directory, or against the home directory if it starts with `~`.
    pub fn parse(text: &str) -> Result<Self, PathError> {
        Self::parse_in(text, None)
    }

    /// Like [`Self::parse`], for a sandbox whose root is an image with the working directory `image_workdir`, if that is given.
    pub fn parse_in(text: &str, image_workdir: Option<&str>) -> Result<Self, PathError> {
        let (base, rest) = match text.split_once('/').unwrap_or((text, "")) {
            ("", rest) => ("/", rest),
            ("~", rest) => (HOME, rest),
            _ => (image_workdir.unwrap_or(WORKDIR), text),
        };
        let is_special = |character: char| character.is_control() || "$*?\\".contains(character);
        if !(1..=PATH_BYTES_MAX).contains(&text.len())
            || text.contains(is_special)
            || rest.split('/').any(|name| name == "..")
        {
            return Err(PathError::Malformed);
        }

        let mut path = PathBuf::from(base);
        path.extend(rest.split('/').filter(|name| !matches!(*name, "" | ".")));
        let overlaps = |dir: &&&str| path.starts_with(dir) || Path::new(dir).starts_with(&path);
        let of_host = RESERVED_FOR_HOST.iter().filter(|_| image_workdir.is_none());
        if let Some(dir) = of_host.chain(RESERVED).find(overlaps) {
            return Err(PathError::Reserved(dir));
        }

        let has_file_name = path.extension().is_some();
        Ok(Self {
            is_file: has_file_name && !text.ends_with('/'),
            path,
        })
    }
}

/// Whether a path is relative, and has no `.` or `..` component.
pub fn is_inside(path: &str) -> bool {
    !path.contains('\0') && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Resolves a key of `mounts`. Without an image, a mount can also replace nginx's pages, or add a directory to `/etc`.
/// A name in `/etc` must have no dot, because root reads files such as `ld.so.preload` while it starts the program.
pub fn mount_target(text: &str, image_workdir: Option<&str>) -> Result<PathBuf, PathError> {
    let error = match Location::parse_in(text, image_workdir) {
        Ok(location) => return Ok(location.path),
        Err(error) => error,
    };

    let path = Location::parse_in(text, Some(WORKDIR))?.path;
    let in_etc = path
        .strip_prefix("/etc")
        .ok()
        .and_then(|rest| rest.iter().next());
    let is_setting = in_etc.is_some_and(|name| !name.as_encoded_bytes().contains(&b'.'));
    if image_workdir.is_none() && (is_setting || path == Path::new(NGINX_PAGES)) {
        Ok(path)
    } else {
        Err(error)
    }
}

/// Names the paths that a program could not write, and the lines of `dujiang.yaml` that make them writable. The paths
/// are those of an instance's report, in which a directory ends with a slash.
pub fn advice(refused: &[String]) -> String {
    let keys: BTreeSet<String> = refused.iter().map(|path| key_for(path)).collect();
    let line = |storage: &str| {
        let entries: Vec<_> = keys.iter().map(|key| format!("{key}: {storage}")).collect();
        format!("paths: {{ {} }}", entries.join(", "))
    };
    let (names, scratch, volume) = (refused.join(", "), line("scratch"), line("volume"));

    if keys.contains(".") {
        format!(
            "the program cannot write {names}; if a restart may discard these files, merge `{scratch}` into dujiang.yaml; to keep them, add `volume: {{ quota_mib: 1024 }}`, and configure the program to write below /volume"
        )
    } else {
        format!(
            "the program cannot write {names}; if a restart may discard these files, merge `{scratch}` into dujiang.yaml; to keep them, add `{volume}` and `volume: {{ quota_mib: 1024 }}`, or with several instances map them to `shared`"
        )
    }
}

/// Like [`advice`], for a program in a Pod, which can map only absolute directories, and only to scratch space.
pub fn advice_for_pod(refused: &[String]) -> String {
    let entry = |path: &String| {
        let path = path
            .strip_prefix("./")
            .map_or(path.clone(), |rest| format!("/WORKDIR/{rest}"));
        format!("{}: scratch", key_for(&path))
    };
    let entries: BTreeSet<String> = refused.iter().map(entry).collect();

    format!(
        "the program cannot write {}; if a restart may discard these files, merge `paths: {{ {} }}` into dujiang.yaml, which hides the image's files there; to keep the files, use a bucket",
        refused.join(", "),
        Vec::from_iter(entries).join(", ")
    )
}

/// The key of `paths`, in YAML, that makes a refused path writable. A program that writes one file into a directory
/// usually writes more, so the key is the file's directory unless that directory has other purposes.
fn key_for(refused: &str) -> String {
    let (parent, _) = refused.rsplit_once('/').unwrap_or((".", refused));
    let is_file = |path: &str| Location::parse(path).is_ok_and(|location| location.is_file);
    let is_general = matches!(parent, "." | "~");

    let key = if is_general && is_file(refused) || Location::parse(parent).is_err() {
        refused.to_owned()
    } else if is_file(parent) || parent == "~" {
        format!("{parent}/")
    } else {
        parent.to_owned()
    };

    if key.contains(|character: char| !character.is_alphanumeric() && !"./~_-".contains(character))
    {
        serde_json::Value::from(key).to_string()
    } else {
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_directories_and_files() {
        for (text, path, is_file) in [
            (".", "/app", false),
            ("./logs", "/app/logs", false),
            ("var//cache/", "/app/var/cache", false),
            ("~/.halo2", "/home/app/.halo2", false),
            ("/data/uploads", "/data/uploads", false),
            ("/usr/local/shop", "/usr/local/shop", false),
            ("db.sqlite3", "/app/db.sqlite3", true),
            ("/srv/example.com/", "/srv/example.com", false),
        ] {
            let path = path.into();
            assert_eq!(Location::parse(text), Ok(Location { path, is_file }));
        }

        for text in USUAL_SCRATCH {
            assert!(Location::parse(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn refuses_unsafe_paths() {
        for text in ["", "..", "a/../../etc", "a\nb", "*.log", "$HOME/a"] {
            assert_eq!(Location::parse(text), Err(PathError::Malformed), "{text}");
        }
        for text in ["/", "/usr", "//etc/./ld.so.preload", "/volume/a", "/tmp"] {
            let result = Location::parse(text);
            assert!(matches!(result, Err(PathError::Reserved(_))), "{text}");
        }
    }

    #[test]
    fn advice_has_the_lines_to_add() {
        for (refused, line) in [
            ("/data/uploads/", "`paths: { /data/uploads: volume }`"),
            ("./static/a.png", "`paths: { ./static: volume }`"),
            ("./started.txt", "`paths: { ./started.txt: volume }`"),
            ("~/test.mv.db", "`paths: { ~/test.mv.db: volume }`"),
            ("./a.d/", "`paths: { ./a.d/: volume }`"),
            ("./a, b/", "`paths: { \"./a, b\": volume }`"),
            ("./state", "`paths: { .: scratch }`"),
        ] {
            let text = advice(&[refused.to_owned()]);
            assert!(text.contains(refused) && text.contains(line), "{text}");
        }
    }
}
