//! Replaces Dubbo's defaults, which give a call one second and then repeat the call twice, even if it is a write.
//!
//! The defaults go into `dubbo.properties`, which every other source of configuration overrides. A variable would
//! instead override the program's own settings.

use std::path::Path;
use std::{fs, io};

use dujiang_release::java::JAVA_DIR;
use dujiang_service::files;

use super::archive::{Archive, library_name};

const FILE: &str = "dubbo.properties";
/// The timeout is the provider's, because a consumer's default would override the timeout that a provider has chosen.
/// The retries are the consumer's, because a consumer without a registry inherits nothing.
pub(super) const DEFAULTS: &str = "dubbo.consumer.retries=0\ndubbo.provider.timeout=30000\n";

/// Adds the defaults to the class path of `archive`, which is unpacked in `dir`, if Dubbo is among its libraries.
pub(super) fn configure_unpacked(archive: &mut Archive, dir: &Path) -> io::Result<()> {
    let paths = archive.paths();
    let dubbo = paths
        .iter()
        .find(|path| library_name(path).is_some_and(|name| name.starts_with("dubbo-")));
    let Some((root, _)) = dubbo.and_then(|path| path.split_once('/')) else {
        return Ok(());
    };

    // Dubbo reads only the first such file on the class path, so the new file would hide that of a library.
    let path = format!("{root}/classes/{FILE}");
    let own = if paths.contains(&path) {
        archive.bytes(&path)?
    } else {
        archive.bytes_in_library(FILE)?
    };
    write(&dir.join(JAVA_DIR).join("app").join(path), &own)
}

/// Writes the defaults for a JAR that is not unpacked, and returns the option of `java` that names them. `None` if the
/// JAR lacks Dubbo's classes.
pub(super) fn configure_jar(archive: &mut Archive, dir: &Path) -> io::Result<Option<String>> {
    let paths = archive.paths();
    if !paths
        .iter()
        .any(|path| path.starts_with("org/apache/dubbo/"))
    {
        return Ok(None);
    }

    let path = format!("{JAVA_DIR}/{FILE}");
    write(&dir.join(&path), &archive.bytes(FILE)?)?;
    Ok(Some(format!("-D{FILE}.file={path}")))
}

/// The program's `own` lines follow the defaults, because the last line of a property counts.
fn write(path: &Path, own: &[u8]) -> io::Result<()> {
    fs::create_dir_all(files::parent(path))?;
    fs::write(path, [DEFAULTS.as_bytes(), own].concat())
}
