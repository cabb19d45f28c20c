//! A reader with an allowance of bytes.
//!
//! The `tar` crate reads long names, PAX headers and sparse maps into memory, whatever size they declare. The allowance stops it.

use std::cell::Cell;
use std::io::{self, Read, Seek, SeekFrom};

/// Fails once `allowance` bytes have been read. Its owner refills the allowance. Seeking is free.
pub(crate) struct Metered<'a, R> {
    pub(crate) input: R,
    pub(crate) allowance: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let allowance = self.allowance.get();
        if allowance == 0 && !buffer.is_empty() {
            return Err(io::Error::other("the headers of an entry exceed 16 KiB"));
        }

        let length = self.input.by_ref().take(allowance).read(buffer)?;
        self.allowance.set(allowance - length as u64);
        Ok(length)
    }
}

impl<R: Seek> Seek for Metered<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.input.seek(position)
    }
}
