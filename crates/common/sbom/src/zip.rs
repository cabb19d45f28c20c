//! Reads a ZIP archive in memory (PKWARE's application note, section 4.3), without the 64-bit extensions.

use std::borrow::Cow;

use miniz_oxide::inflate::decompress_to_vec_with_limit;

const END_SIGNATURE: &[u8] = b"PK\x05\x06";
const ENTRY_SIGNATURE: &[u8] = b"PK\x01\x02";
const LOCAL_SIGNATURE: &[u8] = b"PK\x03\x04";
const ENTRY_BYTES: usize = 46;
const LOCAL_BYTES: usize = 30;
const STORED: usize = 0;
const DEFLATED: usize = 8;

pub(crate) struct Entry<'a> {
    pub(crate) name: Cow<'a, str>,
    method: usize,
    data: &'a [u8],
}

impl<'a> Entry<'a> {
    /// `None` if it is damaged, or inflates to more than `budget` bytes. The budget shrinks by what was inflated.
    pub(crate) fn content(&self, budget: &mut usize) -> Option<Cow<'a, [u8]>> {
        match self.method {
            STORED => {
                // Entries can overlap, so these count too.
                *budget = budget.checked_sub(self.data.len())?;
                Some(Cow::Borrowed(self.data))
            }
            DEFLATED => {
                let limit = std::mem::take(budget);
                let content = decompress_to_vec_with_limit(self.data, limit).ok()?;
                *budget = limit.saturating_sub(content.len());
                Some(Cow::Owned(content))
            }
            _ => None,
        }
    }
}

/// A little-endian number of `width` bytes.
fn number(bytes: &[u8], offset: usize, width: usize) -> Option<usize> {
    let digits = bytes.get(offset..offset + width)?.iter().rev();
    Some(digits.fold(0, |sum, byte| (sum << 8) | usize::from(*byte)))
}

/// The entries of the central directory; `None` unless all can be located.
pub(crate) fn entries(archive: &[u8]) -> Option<Vec<Entry<'_>>> {
    let end = archive
        .windows(END_SIGNATURE.len())
        .rposition(|window| window == END_SIGNATURE)?;
    let directory_bytes = number(archive, end + 12, 4)?;
    let directory_offset = number(archive, end + 16, 4)?;
    let start = end.checked_sub(directory_bytes)?;

    // An executable archive starts with a script, which the offsets may not count.
    let body = archive.get(start.checked_sub(directory_offset)?..)?;
    let mut directory = &archive[start..end];
    let mut found = Vec::new();

    while directory.starts_with(ENTRY_SIGNATURE) {
        let name_end = ENTRY_BYTES + number(directory, 28, 2)?;
        let extra_and_comment = number(directory, 30, 2)? + number(directory, 32, 2)?;
        let compressed_bytes = number(directory, 20, 4)?;
        let local = body
            .get(number(directory, 42, 4)?..)
            .filter(|local| local.starts_with(LOCAL_SIGNATURE))?;
        let data_offset = LOCAL_BYTES + number(local, 26, 2)? + number(local, 28, 2)?;

        found.push(Entry {
            name: String::from_utf8_lossy(directory.get(ENTRY_BYTES..name_end)?),
            method: number(directory, 10, 2)?,
            data: local.get(data_offset..data_offset + compressed_bytes)?,
        });
        directory = directory.get(name_end + extra_and_comment..)?;
    }

    directory.is_empty().then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inflates_no_more_than_the_budget() {
        let bomb = miniz_oxide::deflate::compress_to_vec(&vec![0; 64 << 10], 6);
        let entry = Entry {
            name: "a".into(),
            method: DEFLATED,
            data: &bomb,
        };

        let mut budget = 100 << 10;
        assert!(entry.content(&mut budget).is_some());
        assert!(entry.content(&mut budget).is_none());
    }
}
