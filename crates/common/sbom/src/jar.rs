//! Finds the libraries in a Java archive, including those that Spring Boot nests and that a shading plugin merges.

use crate::archive::Archive;
use crate::inventory::{Component, Ecosystem, Inventory, ReadError};
use crate::license;
use crate::xml::Element;

/// The largest archive that callers should read into memory.
pub const BYTES_MAX: u64 = 256 << 20;
/// The maximum number of bytes extracted into memory from one archive and all archives nested in it.
const EXTRACTED_BYTES_MAX: usize = 512 << 20;
/// The maximum number of bytes that are inflated only to verify checksums, which takes time but no memory. Class files
/// inflate about threefold, so only a decompression bomb reaches this limit.
const VERIFIED_BYTES_MAX: u64 = 16 * BYTES_MAX;
/// The deepest allowed nesting of archives, counted from 0. The limit permits a JAR in a WAR in an EAR.
const DEPTH_MAX: u8 = 2;
const UNREADABLE: ReadError = ReadError::Format("a ZIP archive of at most 3 levels and 512 MiB");

/// The remaining bytes that may be extracted and verified for one archive and all archives nested in it.
struct Budget {
    extracted: usize,
    verified: u64,
}

impl Budget {
    fn full() -> Self {
        Self {
            extracted: EXTRACTED_BYTES_MAX,
            verified: VERIFIED_BYTES_MAX,
        }
    }
}

/// Whether the file's name is that of a Java archive.
pub fn is_archive(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, extension)| {
        matches!(extension.to_lowercase().as_str(), "jar" | "war" | "ear")
    })
}

/// Lists the libraries in the Java archive `archive`, whose file name is the end of `path`. A library without Maven's
/// metadata is identified by its file name, and has no group.
///
/// Fails if the archive, or an archive nested in it, is damaged, is too large or has hidden entries.
pub fn read(path: &str, archive: &[u8]) -> Result<Inventory, ReadError> {
    read_nested(path, archive, 0, &mut Budget::full())
}

/// Lists the libraries like [`read`], for a library that was unpacked from an application's archive.
pub fn read_library(path: &str, archive: &[u8]) -> Result<Inventory, ReadError> {
    read_nested(path, archive, 1, &mut Budget::full())
}

fn read_nested(
    path: &str,
    archive: &[u8],
    depth: u8,
    budget: &mut Budget,
) -> Result<Inventory, ReadError> {
    if depth > DEPTH_MAX {
        return Err(UNREADABLE);
    }
    let mut archive = Archive::open(archive).ok_or(UNREADABLE)?;
    let as_java_reads = archive.without_unicode_paths();
    if let Some(bytes) = &as_java_reads {
        archive = Archive::open(bytes).ok_or(UNREADABLE)?;
    }
    let names = std::mem::take(&mut archive.names);

    if archive.has_hidden_entries {
        return Err(ReadError::Format(
            "a ZIP archive without repeated or unlisted entries, or bytes outside its entries",
        ));
    }
    archive
        .verify(&mut budget.verified)
        .ok_or(ReadError::Format(
            "a ZIP archive whose entries match their checksums and inflate to at most 4 GiB",
        ))?;

    let mut inventory = Inventory::default();
    for (index, name) in names.iter().enumerate() {
        if let Some(dir) = name.strip_suffix("/pom.properties") {
            let properties = archive
                .content(index, &mut budget.extracted)
                .ok_or(UNREADABLE)?;
            let pom = text_of(
                &mut archive,
                &format!("{dir}/pom.xml"),
                &mut budget.extracted,
            )?;
            inventory
                .components
                .push(described(dir, &String::from_utf8_lossy(&properties), &pom));
        }
    }

    let manifest = text_of(&mut archive, "META-INF/MANIFEST.MF", &mut budget.extracted)?;
    let nested: Vec<(usize, &String)> = names
        .iter()
        .enumerate()
        .filter(|(_, name)| is_nested_library(name))
        .collect();
    let is_merged = depth == 0
        && nested.is_empty()
        && (inventory.components.len() > 1 || manifest.contains("Main-Class:"));

    let named = named_by_file(path);
    if is_merged || (named.is_none() && inventory.components.is_empty() && nested.is_empty()) {
        inventory.gaps.insert(
            "it may contain libraries without Maven metadata; supply the build's own SBOM"
                .to_owned(),
        );
    }
    let named = named.filter(|named| {
        inventory
            .components
            .iter()
            .all(|known| known.name != named.name)
    });
    inventory.components.extend(named);

    for (index, name) in nested {
        let content = archive
            .content(index, &mut budget.extracted)
            .ok_or(UNREADABLE)?;
        inventory.add(name, read_nested(name, &content, depth + 1, budget)?);
    }

    Ok(inventory)
}

/// Whether the entry `name` of a Java archive is itself an archive that must be searched for libraries: a JAR, WAR or
/// EAR, or a ZIP file in a directory such as `BOOT-INF/lib`, which is on the class path too.
fn is_nested_library(name: &str) -> bool {
    let is_zip = name
        .rsplit_once('.')
        .is_some_and(|(_, extension)| extension.eq_ignore_ascii_case("zip"));
    let is_in_lib = name.split('/').any(|directory| directory == "lib");

    is_archive(name) || (is_zip && is_in_lib)
}

/// The text of an entry, which is empty if the archive lacks the entry.
fn text_of(archive: &mut Archive<'_>, name: &str, budget: &mut usize) -> Result<String, ReadError> {
    let Some(index) = archive.find(name) else {
        return Ok(String::new());
    };

    let content = archive.content(index, budget).ok_or(UNREADABLE)?;
    Ok(String::from_utf8_lossy(&content).into_owned())
}

/// Identifies a library inside a Java archive, with its version and license, from the texts of the `pom.properties` and
/// `pom.xml` that Maven has put in the directory `dir`.
fn described(dir: &str, properties: &str, pom: &str) -> Component {
    let property = |prefix: &str| {
        properties
            .lines()
            .find_map(|line| line.trim().strip_prefix(prefix))
    };

    let pom = Element::parse(pom).unwrap_or_default();
    let licenses: Vec<&str> = pom
        .all("licenses/license/name")
        .into_iter()
        .map(|name| name.text.trim())
        .collect();

    Component {
        group: property("groupId=").map(str::to_owned),
        // Maven's reference says that the user may select any one of the listed licenses.
        license: license::expression(&licenses, "OR"),
        ..Component::new(
            Ecosystem::Maven,
            property("artifactId=").unwrap_or(dir),
            property("version="),
        )
    }
}

/// Identifies a library by a file name of the form `ARTIFACT-VERSION.jar`. Returns `None` if the name has no version.
fn named_by_file(path: &str) -> Option<Component> {
    let (stem, _) = path.rsplit('/').next()?.rsplit_once('.')?;
    stem.match_indices('-')
        .map(|(at, _)| Component::new(Ecosystem::Maven, &stem[..at], Some(&stem[at + 1..])))
        .find(|component| component.version.is_some())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// A Python script that writes a launch script followed by a Spring Boot archive.
    const WRITE: &str = "
import io, sys, zipfile
def pack(method, files):
    out = io.BytesIO()
    with zipfile.ZipFile(out, 'w', method) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return out.getvalue()
renamed = pack(zipfile.ZIP_DEFLATED, {
    'META-INF/maven/g/log/pom.properties': 'groupId=g\\nartifactId=log\\nversion=2.14.1',
    'META-INF/maven/g/log/pom.xml': '<project><licenses><license><name>The MIT License</name></license></licenses></project>'})
plain = pack(zipfile.ZIP_DEFLATED, {'A.class': ''})
sys.stdout.buffer.write(b'#!/bin/sh' + pack(zipfile.ZIP_STORED, {'lib/a.zip': renamed, 'lib/web-mvc-5.3.0.jar': plain, 'lib/b.jar': plain}))
";

    #[test]
    fn lists_nested_libraries_and_survives_damage() {
        let archive = Command::new("python3")
            .args(["-c", WRITE])
            .output()
            .unwrap()
            .stdout;
        let inventory = read("app.jar", &archive).unwrap();
        let renamed = Component {
            group: Some("g".to_owned()),
            license: Some("MIT".to_owned()),
            ..Component::new(Ecosystem::Maven, "log", Some("2.14.1"))
        };
        assert_eq!(
            inventory.components,
            [
                renamed,
                Component::new(Ecosystem::Maven, "web-mvc", Some("5.3.0"))
            ]
        );
        assert_eq!(inventory.gaps.len(), 1, "{:?}", inventory.gaps);

        for offset in 0..archive.len() {
            let mut damaged = archive.clone();
            damaged[offset] ^= 0xFF;
            drop(read("app.jar", &damaged));
        }
    }

    #[test]
    fn entry_has_the_name_that_java_reads() {
        let script = "
import io, struct, sys, zipfile, zlib
entry = zipfile.ZipInfo('META-INF/maven/g/log/pom.properties')
entry.extra = struct.pack('<HHBI', 0x7075, 10, 1, zlib.crc32(entry.filename.encode())) + b'other'
with zipfile.ZipFile(out := io.BytesIO(), 'w') as archive:
    archive.writestr(entry, 'groupId=g\\nartifactId=log\\nversion=2.14.1')
sys.stdout.buffer.write(out.getvalue())";
        let archive = Command::new("python3")
            .args(["-c", script])
            .output()
            .unwrap()
            .stdout;

        assert_eq!(
            read("lib/a-1.jar", &archive).unwrap().components[0].name,
            "log"
        );
    }

    #[test]
    fn refuses_hidden_entries_and_damaged_nested_archives() {
        for entries in [
            "z.writestr('a', '1'); z.writestr('a', '2')",
            "z.writestr('lib/a-1.0.jar', 'damaged')",
            "z.writestr('A.class', 'code'); out.getbuffer()[38] ^= 1",
        ] {
            let script = format!(
                "import io, sys, zipfile; out = io.BytesIO(); z = zipfile.ZipFile(out, 'w'); {entries}; z.close(); sys.stdout.buffer.write(out.getvalue())"
            );
            let written = Command::new("python3")
                .args(["-c", &script])
                .output()
                .unwrap();

            assert!(written.status.success());
            assert!(read("app-1.0.jar", &written.stdout).is_err(), "{entries}");
        }
    }
}
