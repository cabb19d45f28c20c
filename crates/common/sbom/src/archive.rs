//! Reads a ZIP archive in memory with the `zip` crate, within limits that a hostile archive cannot exceed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::rc::Rc;

use dujiang_types::text;
use flate2::CrcReader;
use flate2::bufread::DeflateDecoder;
use zip::{CompressionMethod, ZipArchive};

/// The maximum number of bytes read to find and parse the central directory. The parsed directory takes several times
/// as much memory.
const DIRECTORY_BYTES_MAX: usize = 16 << 20;
/// The most entries that fit into a central directory of the maximum size, where each entry takes at least 46 bytes.
const ENTRIES_MAX: u64 = DIRECTORY_BYTES_MAX as u64 / 46;
/// The number of bytes at the end of an archive that can hold the end record with its comment of up to 64 KiB, and the
/// ZIP64 locator before that record.
const TAIL_BYTES: usize = 65 << 10;

// The signatures of PKWARE's application note, section 4.3.
const LOCAL_SIGNATURE: &[u8] = b"PK\x03\x04";
const END_SIGNATURE: &[u8] = b"PK\x05\x06";
const ZIP64_END_SIGNATURE: &[u8] = b"PK\x06\x06";
const ZIP64_LOCATOR_SIGNATURE: &[u8] = b"PK\x06\x07";
const UNICODE_PATH_ID: usize = 0x7075;
/// The flag of a local header which says that a data descriptor follows the entry's data.
const DESCRIPTOR_FLAG: usize = 1 << 3;
/// The possible lengths of a ZIP data descriptor: without and with its signature, first with 32-bit sizes and then with
/// ZIP64 sizes.
const DESCRIPTOR_BYTES: &[usize] = &[12, 16, 20, 24];

/// A reader that fails once it has used up an allowance of bytes.
struct Metered<'a> {
    cursor: Cursor<&'a [u8]>,
    allowance: Rc<Cell<usize>>,
}

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.cursor.read(buffer)?;
        let left = self.allowance.get().checked_sub(length);
        self.allowance.set(left.ok_or(io::ErrorKind::FileTooLarge)?);
        Ok(length)
    }
}

impl Seek for Metered<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.cursor.seek(position)
    }
}

/// Whether the ZIP archive's ZIP64 end record claims more than [`ENTRIES_MAX`] entries. Such an archive must be refused
/// before it is opened, because the `zip` crate reserves memory for the claimed number.
fn states_too_many_entries(bytes: &[u8]) -> bool {
    let tail = &bytes[bytes.len().saturating_sub(TAIL_BYTES)..];
    if !tail
        .windows(4)
        .any(|window| window == ZIP64_LOCATOR_SIGNATURE)
    {
        return false;
    }

    // A usable record has two equal disk numbers. This distinguishes the record from compressed data that happens to
    // contain the signature.
    bytes
        .windows(40)
        .filter(|record| {
            record.starts_with(ZIP64_END_SIGNATURE) && record[16..20] == record[20..24]
        })
        .filter_map(|record| record.last_chunk().copied().map(u64::from_le_bytes))
        .any(|entries| entries > ENTRIES_MAX)
}

/// Reads an unsigned little-endian integer of `width` bytes at `offset`. Returns `None` if `bytes` is too short.
fn number(bytes: &[u8], offset: usize, width: usize) -> Option<usize> {
    let mut padded = [0; 8];
    padded[..width].copy_from_slice(bytes.get(offset..)?.get(..width)?);
    usize::try_from(u64::from_le_bytes(padded)).ok()
}

/// Succeeds if the entries fill the bytes before the central directory without a gap or an overlap.
///
/// Only a launch script may precede the first entry. The `zip` crate's own check looks for whole local headers in gaps,
/// but accepts any other bytes there.
fn check_entries_are_adjacent(zip: &mut ZipArchive<Metered<'_>>, bytes: &[u8]) -> Option<()> {
    let mut spans = Vec::with_capacity(zip.len());
    for index in 0..zip.len() {
        let entry = zip.by_index_raw(index).ok()?;
        let start = usize::try_from(entry.header_start()).ok()?;
        let end = entry.data_start()?.checked_add(entry.compressed_size())?;
        spans.push((start, usize::try_from(end).ok()?));
    }
    spans.sort_unstable();

    let mut next = usize::try_from(zip.central_directory_start()).ok()?;
    for (start, end) in spans.into_iter().rev() {
        let flags = number(bytes.get(start..)?, 6, 2)?;
        let allowed_gaps = if flags & DESCRIPTOR_FLAG == 0 {
            &[0]
        } else {
            DESCRIPTOR_BYTES
        };
        if !allowed_gaps.contains(&next.checked_sub(end)?) {
            return None;
        }
        next = start;
    }

    let mut script = bytes.get(..next)?.windows(4);
    script.all(|window| window != LOCAL_SIGNATURE).then_some(())
}

/// Checks that nothing is hidden at the end of a ZIP archive. Returns `Some` if `directory`, the bytes from the central
/// directory onward, consists of exactly `entries` headers and the end records (application note, 4.3.12 to 4.3.16).
fn check_directory_ends_the_file(mut directory: &[u8], entries: usize) -> Option<()> {
    for _ in 0..entries {
        // The lengths of the name, the extra field and the comment.
        let variable = [28, 30, 32].map(|offset| number(directory, offset, 2));
        let variable: usize = variable.into_iter().sum::<Option<_>>()?;
        directory = directory.get(46 + variable..)?;
    }

    if directory.starts_with(ZIP64_END_SIGNATURE) {
        let record = number(directory, 4, 8)?;
        let locator = directory.get(12..)?.get(record..)?;
        directory = locator.strip_prefix(ZIP64_LOCATOR_SIGNATURE)?.get(16..)?;
    }

    let comment = number(directory, 20, 2)?;
    (directory.starts_with(END_SIGNATURE) && directory.len() == 22 + comment).then_some(())
}

/// The length and the CRC-32 of at most `limit` bytes of `reader`.
fn checksum(reader: impl Read, limit: u64) -> Option<(u64, u32)> {
    let mut reader = CrcReader::new(reader.take(limit));
    let length = io::copy(&mut reader, &mut io::sink()).ok()?;
    Some((length, reader.crc().sum()))
}

/// Extracts the files of a ZIP archive into memory, by path. Returns `None` if the archive is damaged or ambiguous, or
/// if its files exceed `budget` bytes.
pub fn unzip(bytes: &[u8], mut budget: usize) -> Option<BTreeMap<String, Vec<u8>>> {
    let mut archive = Archive::open(bytes).filter(|archive| !archive.has_hidden_entries)?;

    // Windows writes names in its own code page, and some of its tools separate directories with backslashes.
    let raw_names: Vec<&[u8]> = archive.zip.file_names_raw().collect();
    let names = text::decode(&raw_names.join(&b'\n'))
        .ok()?
        .replace('\\', "/");
    if names.split('\n').count() != raw_names.len().max(1) {
        return None;
    }

    names
        .lines()
        .map(str::to_owned)
        .enumerate()
        .filter(|(_, name)| !name.ends_with('/'))
        .map(|(index, name)| Some((name, archive.content(index, &mut budget)?)))
        .collect()
}

/// An untrusted ZIP archive, such as a JAR, that has been opened in memory to look for libraries.
pub(crate) struct Archive<'a> {
    zip: ZipArchive<Metered<'a>>,
    bytes: &'a [u8],
    /// The names of the entries, by index.
    pub(crate) names: Vec<String>,
    /// Whether another ZIP reader could find entries that are not in `names`. That is possible if a name is repeated, a
    /// local header differs from the central directory, or some bytes belong to no listed entry.
    pub(crate) has_hidden_entries: bool,
}

impl<'a> Archive<'a> {
    /// Opens the ZIP archive in `bytes`, which may start with a launch script. Returns `None` if the archive is damaged
    /// or its central directory is too large.
    pub(crate) fn open(bytes: &'a [u8]) -> Option<Self> {
        if states_too_many_entries(bytes) {
            return None;
        }

        let allowance = Rc::new(Cell::new(DIRECTORY_BYTES_MAX));
        let reader = Metered {
            cursor: Cursor::new(bytes),
            allowance: Rc::clone(&allowance),
        };
        let mut zip = ZipArchive::new(reader).ok()?;
        allowance.set(usize::MAX);

        let directory = bytes.get(usize::try_from(zip.central_directory_start()).ok()?..)?;
        // The library's check comes last, because its time is bounded only if no entries overlap.
        let is_accounted_for = check_directory_ends_the_file(directory, zip.len()).is_some()
            && check_entries_are_adjacent(&mut zip, bytes).is_some()
            && zip.validate_header_consistency().is_ok();

        let names: Vec<String> = zip
            .file_names_raw()
            .map(|name| String::from_utf8_lossy(name).into_owned())
            .collect();

        Some(Self {
            has_hidden_entries: !is_accounted_for,
            bytes,
            names,
            zip,
        })
    }

    /// A copy of the archive without the second names that Info-ZIP's Unicode Path fields give to entries. Java ignores
    /// those names, which can be stale, as in JNA 5.5. `None` if the archive has no such field.
    pub(crate) fn without_unicode_paths(&mut self) -> Option<Vec<u8>> {
        let mut copy: Option<Vec<u8>> = None;
        for index in 0..self.zip.len() {
            let entry = self.zip.by_index_raw(index).ok()?;
            // The start of each header, the offset of its two lengths, and its fixed size.
            for (start, lengths, size) in [
                (entry.header_start(), 26, 30),
                (entry.central_header_start(), 28, 46),
            ] {
                let start = usize::try_from(start).ok()?;
                let mut field = start + size + number(self.bytes, start + lengths, 2)?;
                let end = field + number(self.bytes, start + lengths + 2, 2)?;
                while field + 4 <= end {
                    if number(self.bytes, field, 2)? == UNICODE_PATH_ID {
                        copy.get_or_insert_with(|| self.bytes.to_vec())[field..field + 2]
                            .fill(0xff);
                    }
                    field += 4 + number(self.bytes, field + 2, 2)?;
                }
            }
        }
        copy
    }

    /// Succeeds if every entry has its stated size and checksum. No entry is kept in memory. Each entry's uncompressed
    /// size is subtracted from `budget`, and the check fails when the budget runs out.
    pub(crate) fn verify(&mut self, budget: &mut u64) -> Option<()> {
        for index in 0..self.zip.len() {
            let entry = self.zip.by_index_raw(index).ok()?;
            *budget = budget.checked_sub(entry.size())?;

            let start = usize::try_from(entry.data_start()?).ok()?;
            let length = usize::try_from(entry.compressed_size()).ok()?;
            let mut data = self.bytes.get(start..)?.get(..length)?;

            // `zip` would not report bytes that remain after the deflate stream, where Java's `ZipInputStream` finds
            // more entries.
            let limit = entry.size() + 1;
            let found = if data.is_empty() || entry.compression() == CompressionMethod::Stored {
                checksum(&mut data, limit)?
            } else if entry.compression() == CompressionMethod::Deflated {
                checksum(DeflateDecoder::new(&mut data), limit)?
            } else {
                return None;
            };
            if found != (entry.size(), entry.crc32()) || !data.is_empty() {
                return None;
            }
        }

        Some(())
    }

    /// The index of the entry with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.zip.index_for_name_raw(name.as_bytes())
    }

    /// Extracts the entry at `index`, and subtracts its size from `budget`. Returns `None` if the entry is damaged or
    /// larger than `budget` bytes.
    pub(crate) fn content(&mut self, index: usize, budget: &mut usize) -> Option<Vec<u8>> {
        let entry = self.zip.by_index(index).ok()?;
        let size = usize::try_from(entry.size()).ok()?;

        // Entries can overlap, so an entry that inflates to nothing must still be charged for its compressed bytes.
        let cost = size.max(usize::try_from(entry.compressed_size()).ok()?);
        *budget = budget.checked_sub(cost)?;

        // Reading one more byte detects an understated size, and reaches the end of the entry, where the checksum is
        // verified.
        let mut content = Vec::with_capacity(size + 1);
        entry.take(size as u64 + 1).read_to_end(&mut content).ok()?;
        (content.len() == size).then_some(content)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const ENTRY_SIGNATURE: &[u8] = b"PK\x01\x02";
    const THREE: &str = "for name in 'abc': z.writestr(name, name * 100)";

    /// The archive that Python writes when it runs `statements` on the `ZipFile` named `z`.
    fn written(statements: &str) -> Vec<u8> {
        let script = format!(
            "import io, sys, zipfile\nout = io.BytesIO()\nz = zipfile.ZipFile(out, 'w', zipfile.ZIP_DEFLATED)\n{statements}\n\
             z.close()\nsys.stdout.buffer.write(out.getvalue())"
        );
        let output = Command::new("python3")
            .args(["-c", &script])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }

    /// Overwrites the bytes at `offset` in the last record with this signature.
    fn patch(archive: &mut [u8], signature: &[u8], offset: usize, bytes: &[u8]) {
        let start = archive
            .windows(4)
            .rposition(|window| window == signature)
            .unwrap();
        archive[start + offset..][..bytes.len()].copy_from_slice(bytes);
    }

    #[test]
    fn inflates_no_more_than_the_budget() {
        let mut bomb = written("z.writestr('a', bytes(64 << 10))");
        let mut budget = 100 << 10;
        let mut archive = Archive::open(&bomb).unwrap();
        assert_eq!(archive.content(0, &mut budget).unwrap().len(), 64 << 10);
        assert!(archive.content(0, &mut budget).is_none());

        patch(&mut bomb, ENTRY_SIGNATURE, 24, &1_u32.to_le_bytes());
        assert!(
            Archive::open(&bomb)
                .unwrap()
                .content(0, &mut budget)
                .is_none()
        );
    }

    #[test]
    fn reads_zip64_but_bounds_the_directory() {
        let mut zip64 = written("zipfile.ZIP_FILECOUNT_LIMIT = 0\nz.writestr('a', 'text')");
        assert_eq!(
            Archive::open(&zip64).unwrap().content(0, &mut 100).unwrap(),
            b"text"
        );
        assert!(!states_too_many_entries(&zip64));
        patch(
            &mut zip64,
            ZIP64_END_SIGNATURE,
            32,
            &(ENTRIES_MAX + 1).to_le_bytes(),
        );
        assert!(states_too_many_entries(&zip64));

        let long_comments = written(
            "for n in range(300):\n  info = zipfile.ZipInfo(str(n))\n  info.comment = b'c' * 60000\n  z.writestr(info, '')",
        );
        assert!(Archive::open(&long_comments).is_none());
    }

    #[test]
    fn notices_hidden_entries() {
        let hides =
            |bytes: &[u8]| Archive::open(bytes).is_none_or(|archive| archive.has_hidden_entries);
        assert!(hides(&written(
            "z.writestr('a', '1')\nz.writestr('a', '2')"
        )));

        let mut two = written("z.writestr('a', '1')\nz.writestr('b', '2')");
        assert!(!hides(&two));
        patch(&mut two, END_SIGNATURE, 8, &[1, 0, 1, 0]);
        assert!(hides(&two));
    }

    fn is_accepted(bytes: &[u8]) -> bool {
        Archive::open(bytes).is_some_and(|mut archive| {
            !archive.has_hidden_entries && archive.verify(&mut 1000).is_some()
        })
    }

    #[test]
    fn accepts_scripts_descriptors_zip64_and_comments() {
        for statements in [
            "z.comment = b'text'",
            "zipfile.ZIP_FILECOUNT_LIMIT = 0",
            "z._seekable = False",
            "z._seekable = False\nwith z.open('d', 'w', force_zip64=True) as entry: entry.write(b'd')",
            "z.writestr('d/', '')\nz.writestr('e.jar', b'PK\\3\\4', zipfile.ZIP_STORED)",
            "z.start_dir = out.write(b'#!/bin/sh')",
        ] {
            let archive = written(&format!("{statements}\n{THREE}"));
            assert!(is_accepted(&archive), "{statements}");

            let launchable = [b"#!/bin/sh\n".as_slice(), &archive].concat();
            assert!(is_accepted(&launchable), "{statements}");
        }
    }

    #[test]
    fn refuses_bytes_outside_the_entries_and_damaged_entries() {
        for statements in [
            "del z.filelist[0]",
            "del z.filelist[1]",
            "del z.filelist[2]",
            "z.start_dir += out.write(b'gap')",
            "z.filelist[1].filename = 'x'",
            "out.getbuffer()[z.filelist[1].header_offset + 32] ^= 1",
            // The last entry claims bytes after the end of its deflate stream.
            "last = z.filelist[2]\nlast.compress_size += 4\nz.start_dir += out.write(b'more')\n\
             out.seek(last.header_offset)\nout.write(last.FileHeader())",
        ] {
            let archive = written(&format!("{THREE}\n{statements}"));
            assert!(!is_accepted(&archive), "{statements}");
        }

        let whole = written(THREE);
        assert!(!is_accepted(&whole.repeat(2)));
        assert!(!is_accepted(&[&whole, &whole[..40]].concat()));
        assert!(Archive::open(&whole).unwrap().verify(&mut 299).is_none());

        // No truncated archive is accepted, not even one that is cut directly after a nested, uncompressed archive.
        let nesting = written(&format!(
            "z.writestr('a.jar', bytes({whole:?}), zipfile.ZIP_STORED)"
        ));
        assert!(is_accepted(&nesting));
        for length in 0..nesting.len() {
            assert!(!is_accepted(&nesting[..length]), "{length}");
        }
    }
}
