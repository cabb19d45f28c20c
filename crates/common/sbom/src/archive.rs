//! Reads a ZIP archive in memory with the `zip` crate, within limits that a hostile archive cannot exceed.

use std::cell::Cell;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::rc::Rc;

use zip::ZipArchive;

/// The bytes that may be read to find and parse the central directory, which takes several times as much memory.
const DIRECTORY_BYTES_MAX: usize = 16 << 20;
/// The entries that fit into such a directory, in which each takes at least 46 bytes.
const ENTRIES_MAX: u64 = DIRECTORY_BYTES_MAX as u64 / 46;
/// The end record and its comment of up to 64 KiB, with room for the ZIP64 locator before them.
const TAIL_BYTES: usize = 65 << 10;

// The signatures of PKWARE's application note, section 4.3.
const ENTRY_SIGNATURE: &[u8] = b"PK\x01\x02";
const ZIP64_END_SIGNATURE: &[u8] = b"PK\x06\x06";
const ZIP64_LOCATOR_SIGNATURE: &[u8] = b"PK\x06\x07";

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

/// Whether a ZIP64 end record states more than [`ENTRIES_MAX`] entries. `zip` reserves memory for the stated number.
fn states_too_many_entries(bytes: &[u8]) -> bool {
    let tail = &bytes[bytes.len().saturating_sub(TAIL_BYTES)..];
    if !tail
        .windows(4)
        .any(|window| window == ZIP64_LOCATOR_SIGNATURE)
    {
        return false;
    }

    // The two disk numbers of a usable record are equal, which tells the record from compressed data with the same signature.
    bytes
        .windows(40)
        .filter(|record| {
            record.starts_with(ZIP64_END_SIGNATURE) && record[16..20] == record[20..24]
        })
        .filter_map(|record| record.last_chunk().copied().map(u64::from_le_bytes))
        .any(|entries| entries > ENTRIES_MAX)
}

/// An open archive.
pub(crate) struct Archive<'a> {
    zip: ZipArchive<Metered<'a>>,
    /// The names of the entries, by index.
    pub(crate) names: Vec<String>,
    /// Whether the directory has more entries than `names`, because a name is repeated or the stated number is too low.
    pub(crate) has_hidden_entries: bool,
}

impl<'a> Archive<'a> {
    /// `None` if the archive is damaged, or its directory is too large. A script may precede the archive.
    pub(crate) fn open(bytes: &'a [u8]) -> Option<Self> {
        if states_too_many_entries(bytes) {
            return None;
        }

        let allowance = Rc::new(Cell::new(DIRECTORY_BYTES_MAX));
        let reader = Metered {
            cursor: Cursor::new(bytes),
            allowance: Rc::clone(&allowance),
        };
        let zip = ZipArchive::new(reader).ok()?;
        allowance.set(usize::MAX);

        let directory = bytes.get(usize::try_from(zip.central_directory_start()).ok()?..)?;
        let headers = directory
            .windows(4)
            .filter(|window| *window == ENTRY_SIGNATURE);
        let names: Vec<String> = zip
            .file_names_raw()
            .map(|name| String::from_utf8_lossy(name).into_owned())
            .collect();

        Some(Self {
            has_hidden_entries: headers.count() > names.len(),
            names,
            zip,
        })
    }

    /// The index of the entry with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.zip.index_for_name_raw(name.as_bytes())
    }

    /// The content of an entry; `None` if it is damaged or larger than `budget` bytes. The budget shrinks by the entry's size.
    pub(crate) fn content(&mut self, index: usize, budget: &mut usize) -> Option<Vec<u8>> {
        let entry = self.zip.by_index(index).ok()?;
        let size = usize::try_from(entry.size()).ok()?;

        // Entries can overlap, so an entry that inflates to nothing must still pay for its compressed bytes.
        let cost = size.max(usize::try_from(entry.compressed_size()).ok()?);
        *budget = budget.checked_sub(cost)?;

        // One more byte shows a size that was understated, and reaches the end, where the checksum is verified.
        let mut content = Vec::with_capacity(size + 1);
        entry.take(size as u64 + 1).read_to_end(&mut content).ok()?;
        (content.len() == size).then_some(content)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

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
        patch(&mut two, b"PK\x05\x06", 8, &[1, 0, 1, 0]);
        assert!(hides(&two));
    }
}
