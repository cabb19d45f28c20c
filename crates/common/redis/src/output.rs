//! The replies on their way to one client. The reply to a write is held until a barrier has passed, and later replies
//! wait behind that reply. The reply to a read is held until a check has shown whether it needs a barrier too. This
//! module does no I/O.

use bytes::BytesMut;

use crate::resp::BYTES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The bytes that can be written to the client.
    pub(crate) ready: BytesMut,
    /// The bytes that the running barrier will release.
    covered: BytesMut,
    /// The bytes that need the next barrier, because they begin with a write that the running barrier may miss.
    uncovered: BytesMut,
    /// The bytes that begin with a read, and that wait for the result of its check.
    unchecked: BytesMut,
}

impl Output {
    pub(crate) fn push(&mut self, message: &[u8], needs_barrier: bool) {
        if self.unchecked.is_empty() {
            self.append(message, needs_barrier);
        } else {
            self.push_unchecked(message);
            if needs_barrier {
                self.end_check(true);
            }
        }
    }

    /// Adds the reply to a read, which a check follows.
    pub(crate) fn push_unchecked(&mut self, message: &[u8]) {
        self.unchecked.extend_from_slice(message);

        // A relay with a full output stops reading, and would never see the result of the check.
        if self.size() >= BYTES_MAX {
            self.end_check(true);
        }
    }

    pub(crate) fn end_check(&mut self, needs_barrier: bool) {
        let replies = std::mem::take(&mut self.unchecked);
        self.append(&replies, needs_barrier);
    }

    fn append(&mut self, message: &[u8], needs_barrier: bool) {
        let queue = if needs_barrier || !self.uncovered.is_empty() {
            &mut self.uncovered
        } else if self.covered.is_empty() {
            &mut self.ready
        } else {
            &mut self.covered
        };
        queue.extend_from_slice(message);
    }

    pub(crate) fn size(&self) -> usize {
        self.ready.len() + self.covered.len() + self.uncovered.len() + self.unchecked.len()
    }

    pub(crate) fn is_holding(&self) -> bool {
        self.size() > self.ready.len()
    }

    /// Returns whether a barrier must begin now. That barrier covers all held replies.
    pub(crate) fn begin_barrier(&mut self) -> bool {
        let is_due = self.covered.is_empty() && !self.uncovered.is_empty();
        if is_due {
            self.covered = std::mem::take(&mut self.uncovered);
        }
        is_due
    }

    pub(crate) fn end_barrier(&mut self) {
        self.ready.unsplit(std::mem::take(&mut self.covered));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn barrier_releases_only_the_writes_before_it() {
        let mut output = Output::default();
        output.push(b"r", false);
        output.push(b"W", true);
        assert!(output.begin_barrier());

        output.push(b"s", false);
        output.push(b"X", true);
        output.push(b"t", false);
        assert!(!output.begin_barrier());
        assert_eq!(output.ready, "r");

        output.end_barrier();
        assert_eq!(output.ready, "rWs");
        assert!(output.begin_barrier());
        output.end_barrier();
        assert_eq!(output.ready, "rWsXt");
        assert!(!output.is_holding());
    }
}
