//! Copies an untrusted program's output from a pipe to the log of its supervisor, within limits.
//!
//! The supervisor is a sidecar, `dujiang sandbox` or a guard. It lives as long as the program, so the pipe keeps its reader
//! while the agent is frozen or restarts. The program never has the log file open, so it cannot fill or extend that file.

use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter, Read as _, Write};
use std::os::fd::{AsFd, AsRawFd as _};
use std::os::unix::fs::fchown;
use std::process::Command;
use std::sync::Mutex;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{env, fmt};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{dup2_stderr, dup2_stdout};
use rustix::io::ioctl_fionbio;

use super::handle::ENV_RECORD;
use super::log;
use super::rate_limit::RateLimit;
use crate::sync::lock;

const READ_BYTES: usize = 64 << 10;
/// This many reads empty a pipe of the largest size that a program can set, 1 MiB (`pipe(7)`).
const FINAL_READS: usize = 16;
/// The pause after a read whose bytes were dropped. It bounds the CPU time that a flood of output costs.
const FLOOD_PAUSE: Duration = Duration::from_millis(5);

/// Reads a program's output on a thread. Dropping the relay logs what is still in the pipe, and then closes the pipe.
#[derive(Debug)]
pub struct OutputRelay {
    /// Closing this pipe stops the thread.
    stop: Option<PipeWriter>,
    thread: Option<JoinHandle<()>>,
}

impl OutputRelay {
    /// Connects the standard output and error of `command` to a new relay, which writes to this process's standard output.
    ///
    /// `owner` is the program's user if that differs from this process's. Only the owner of a pipe can open `/dev/stdout`.
    pub fn attach(command: &mut Command, owner: Option<u32>) -> io::Result<Self> {
        Self::attach_observed(command, owner, |_| {})
    }

    /// Like [`Self::attach`], and also shows each part of the output to `observe`.
    pub(crate) fn attach_observed(
        command: &mut Command,
        owner: Option<u32>,
        observe: impl Fn(&[u8]) + Send + 'static,
    ) -> io::Result<Self> {
        let (output, writer) = io::pipe()?;
        if owner.is_some() {
            fchown(&writer, owner, None)?;
        }
        ioctl_fionbio(&output, true)?;
        command.stdout(writer.try_clone()?).stderr(writer);

        let (stopped, stop) = io::pipe()?;
        let thread = thread::Builder::new()
            .name("output".to_owned())
            .spawn(move || relay(&output, &stopped, LimitedLog::new(io::stdout()), observe))?;

        Ok(Self {
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for OutputRelay {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Copies a program's output to its log. Returns at the end of the output, or soon after `stopped` is closed, because a
/// descendant of the program may keep the pipe open.
fn relay(
    mut output: &PipeReader,
    stopped: &PipeReader,
    mut log: LimitedLog<impl AsFd>,
    observe: impl Fn(&[u8]),
) {
    let mut buffer = vec![0; READ_BYTES];
    let mut final_reads = 0;

    while final_reads < FINAL_READS {
        let mut events = [output, stopped].map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN));
        // It fails only if a signal interrupts it.
        let _ = poll(&mut events, PollTimeout::NONE);
        final_reads += usize::from(events[1].any() == Some(true));

        match output.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => {
                log.record(&buffer[..length]);
                if log.limit.is_skipping() {
                    thread::sleep(FLOOD_PAUSE);
                } else {
                    observe(&buffer[..length]);
                }
            }
            // The pipe is empty.
            Err(_) => {}
        }
    }

    log.store(&log.limit.finish());
}

/// A standard stream of this process, with a rate limit. A write never fails: what the disk refuses is dropped.
pub struct LimitedLog<S> {
    stream: S,
    limit: RateLimit,
    /// The error of the last write to the log, if that write failed. The next successful write starts with a note that
    /// output was lost for this reason.
    failure: Option<io::Error>,
}

impl<S: AsFd> LimitedLog<S> {
    /// Wraps `stream`, with an allowance of its own of 4 MiB in ten seconds.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            limit: RateLimit::new(Instant::now()),
            failure: None,
        }
    }

    fn record(&mut self, bytes: &[u8]) {
        let logged = self.limit.filter(bytes, Instant::now());
        self.store(&logged);
    }

    fn store(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }

        let note = self.failure.as_ref().map_or_default(lost_note);
        self.failure = self.append(&[note.as_bytes(), bytes].concat()).err();
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        // The program's output and the supervisor's own messages share one file. The value says whether the program has
        // left a line incomplete, which must be ended before a message or a span is added.
        static APPENDING: Mutex<bool> = Mutex::new(false);
        let mut is_inside_line = lock(&APPENDING);

        let open = || self.stream.as_fd().try_clone_to_owned().map(File::from);
        let mut file = open()?;

        // A process without a record was started by hand, and its output is not a log of the platform.
        if file.metadata()?.len() > log::RENAME_AT_BYTES && env::var_os(ENV_RECORD).is_some() {
            if rotate_standard_streams(&file).is_err() {
                // The log was removed, or the disk has no room for a new file.
                file.set_len(0)?;
            }
            file = open()?;
        }

        let descriptor = self.stream.as_fd().as_raw_fd();
        if descriptor == io::stdout().as_raw_fd() {
            *is_inside_line = !bytes.ends_with(b"\n");
        } else if descriptor == io::stderr().as_raw_fd() && std::mem::take(&mut *is_inside_line) {
            file.write_all(b"\n")?;
        }

        file.write_all(bytes)
    }
}

impl<S: AsFd> Write for LimitedLog<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.record(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The log line that reports lost output. It starts with a line break, because the failed write may have left an
/// incomplete line.
fn lost_note(error: &impl fmt::Display) -> String {
    format!("\n[output was lost because the log could not be written: {error}]\n")
}

/// Renames the log `current`, to which standard output and error refer, and points both streams at a new log.
fn rotate_standard_streams(current: &File) -> io::Result<()> {
    let link = fs::read_link("/proc/self/fd/1")?;
    // After a rotation that failed halfway, the streams refer to the predecessor.
    let path = if link.extension().is_some_and(|extension| extension == "1") {
        link.with_extension("")
    } else {
        link
    };

    let next = log::rename(&path, current)?;
    dup2_stdout(&next)?;
    Ok(dup2_stderr(&next)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_output_that_a_full_disk_has_lost() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut log = LimitedLog::new(File::create("/dev/full").unwrap());
        log.write_all(b"lost\n").unwrap();

        log.stream = file.reopen().unwrap();
        log.write_all(b"first\n").unwrap();
        log.write_all(b"second\n").unwrap();

        let note = lost_note(&"No space left on device (os error 28)");
        assert_eq!(fs::read_to_string(file).unwrap(), note + "first\nsecond\n");
    }

    #[test]
    fn stops_while_a_descendant_has_the_pipe() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (output, mut descendant) = io::pipe().unwrap();
        ioctl_fionbio(&output, true).unwrap();
        descendant.write_all(b"last words").unwrap();

        let (stopped, _) = io::pipe().unwrap();
        relay(&output, &stopped, LimitedLog::new(file.as_file()), |_| {});
        assert_eq!(fs::read(file).unwrap(), b"last words");
    }
}
