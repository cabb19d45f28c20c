//! Compresses the files of a large service class.
//!
//! An application stores its files once in its spec and once for each revision, and passes them to its sidecar in a variable.

use std::collections::BTreeMap;
use std::io::{self, Read as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use serde_json::json;

/// The most bytes that files may take in a template, as JSON.
pub const STORED_BYTES_MAX: usize = 123 << 10;
/// The size limit of the files before they are compressed, as JSON.
pub const BYTES_MAX: usize = 256 << 10;
/// The name of the one file that stands for all others.
const PACKED_FILE: &str = ".dujiang-files";

type Files = BTreeMap<String, String>;

/// The files for a template: `files` themselves if they fit, and otherwise one compressed file.
pub fn pack(files: &Files) -> Files {
    let text = json!(files).to_string();
    if text.len() <= STORED_BYTES_MAX {
        return files.clone();
    }

    let mut bytes = Vec::new();
    // Reading from memory cannot fail.
    let _ = DeflateEncoder::new(text.as_bytes(), Compression::default()).read_to_end(&mut bytes);
    [(PACKED_FILE.to_owned(), STANDARD.encode(bytes))].into()
}

/// Reverses [`pack`]. A tenant can write the compressed file too, so its size and its paths are checked.
pub fn unpack(files: &Files) -> io::Result<Files> {
    let Some(packed) = files.get(PACKED_FILE) else {
        return Ok(files.clone());
    };

    let bytes = STANDARD.decode(packed).map_err(io::Error::other)?;
    let text = io::read_to_string(DeflateDecoder::new(&bytes[..]).take(BYTES_MAX as u64))?;
    let unpacked: Files = serde_json::from_str(&text)?;

    let mut names = unpacked.keys().flat_map(|path| path.split('/'));
    if names.any(|name| matches!(name, "" | "." | "..")) {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    Ok(unpacked)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(path: &str, lines: usize) -> Files {
        [(path.to_owned(), "print('都江')\n".repeat(lines))].into()
    }

    #[test]
    fn only_large_files_are_packed_and_all_return_unchanged() {
        assert_eq!(pack(&files("a.py", 10)), files("a.py", 10));

        let packed = pack(&files("lib/a.py", 10_000));
        assert!(json!(packed).to_string().len() < STORED_BYTES_MAX);
        assert_eq!(unpack(&packed).unwrap(), files("lib/a.py", 10_000));
    }

    #[test]
    fn packed_files_stay_within_their_directory_and_their_limit() {
        for hostile in [
            files("../a", 10_000),
            files("/etc/a", 10_000),
            files("a", 100_000),
        ] {
            assert!(unpack(&pack(&hostile)).is_err());
        }
    }
}
