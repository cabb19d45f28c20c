//! Refuses a file in the upper layer of a sandbox's root at its `open`, with fanotify(7).
//!
//! A full disk would refuse only the first byte. A buffer can delay that byte until `close`, whose error many programs
//! ignore. Only the upper layer is watched, so no other call waits for the supervisor.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::fanotify::{
    EventFFlags, Fanotify, FanotifyResponse, InitFlags, MarkFlags, MaskFlags, Response,
};
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, fstat, openat2, unlinkat};

use crate::files;

/// Dropping the guard lets the waiting calls continue.
#[derive(Debug)]
pub(super) struct OpenGuard {
    events: Fanotify,
    /// The top directory of the overlay.
    root: File,
}

impl OpenGuard {
    pub(super) fn new(upper: &File, root: File) -> io::Result<Self> {
        let events = Fanotify::init(
            InitFlags::FAN_CLASS_CONTENT | InitFlags::FAN_CLOEXEC | InitFlags::FAN_NONBLOCK,
            EventFFlags::O_RDONLY | EventFFlags::O_CLOEXEC | EventFFlags::O_NONBLOCK,
        )?;
        let flags = MarkFlags::FAN_MARK_ADD | MarkFlags::FAN_MARK_FILESYSTEM;
        events.mark(flags, MaskFlags::FAN_OPEN_PERM, upper, None::<&str>)?;
        Ok(Self { events, root })
    }

    /// Answers the calls that wait, or that arrive within `timeout`. `notice` runs while a refused file still exists.
    pub(super) fn serve(&self, timeout: Duration, notice: impl Fn()) {
        let mut sources = [PollFd::new(self.events.as_fd(), PollFlags::POLLIN)];
        // It fails only if a signal interrupts it.
        let _ = poll(
            &mut sources,
            PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX),
        );

        for event in self.events.read_events().unwrap_or_default() {
            let Some(file) = event.fd() else { continue };

            // Root's files are the mount points of bubblewrap.
            let response = if fstat(file).is_ok_and(|status| status.st_uid == 0) {
                Response::FAN_ALLOW
            } else {
                notice();
                if let Err(error) = self.remove(file) {
                    tracing::debug!(%error, "cannot remove a refused file");
                }
                Response::FAN_DENY
            };
            // It fails only if the caller has been killed.
            let _ = self
                .events
                .write_response(FanotifyResponse::new(file, response));
        }
    }

    /// Removes a file that the refused call has just created, so that the program does not take the file for its own.
    fn remove(&self, file: BorrowedFd<'_>) -> io::Result<()> {
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;

        // The program can replace its own directories at any time.
        let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = openat2(
            &self.root,
            files::parent(&path),
            flags,
            Mode::empty(),
            resolve,
        )?;
        Ok(unlinkat(dir, name, AtFlags::empty())?)
    }
}
