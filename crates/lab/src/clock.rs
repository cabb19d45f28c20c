//! A wall clock for one data center that can jump, by libfaketime of the distribution: time namespaces do not cover
//! the wall clock, and the machine's own belongs to everybody on it. etcd is not linked dynamically and keeps the
//! machine's time; monotonic clocks do not jump.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use jiff::Timestamp;

/// Where Debian's package puts it.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";
/// A program that is asked for the time answers within this, in seconds.
const ANSWER_MAX_S: i64 = 5;

/// The clock.
#[derive(Debug, Clone)]
pub struct Clock {
    file: PathBuf,
}

impl Clock {
    /// A clock that is right so far; `None` if the library is not installed.
    pub fn make(folder: &Path) -> io::Result<Option<Self>> {
        if !Path::new(LIBRARY).exists() {
            return Ok(None);
        }
        // Run by root, PostgreSQL runs as another user, who has to get through here.
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755))?;
        let clock = Self { file: folder.join("clock") };
        clock.write(0)?;
        Ok(Some(clock))
    }

    /// What the agent of the data center is launched with.
    pub fn launcher(&self) -> Vec<String> {
        let settings = self.environment().map(|(name, value)| format!("{name}={value}"));
        ["env".to_owned()].into_iter().chain(settings).collect()
    }

    fn environment(&self) -> [(&'static str, String); 4] {
        [
            ("LD_PRELOAD", LIBRARY.to_owned()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
        ]
    }

    /// Makes it wrong by so many seconds, and asks a program that goes by it whether it is.
    pub fn set(&self, by_s: i64) -> io::Result<()> {
        self.write(by_s)?;
        let said = Command::new("date").arg("+%s").envs(self.environment()).output()?.stdout;
        let told_s = String::from_utf8_lossy(&said).trim().parse::<i64>().map_err(io::Error::other)?;
        let off_s = told_s - Timestamp::now().as_second();
        if (off_s - by_s).abs() <= ANSWER_MAX_S {
            return Ok(());
        }
        Err(io::Error::other(format!("the clock was to be off by {by_s} s, and is by {off_s} s")))
    }

    fn write(&self, by_s: i64) -> io::Result<()> {
        let next = self.file.with_extension("next");
        fs::write(&next, format!("{by_s:+}\n"))?;
        fs::rename(next, &self.file)
    }
}

/// True if a process goes by such a clock: whether it does is settled when it is started.
pub fn is_read_by(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/maps")).is_ok_and(|maps| maps.contains(LIBRARY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_goes_by_the_clock_or_it_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let clock =
            Clock::make(folder.path()).unwrap().expect("libfaketime is missing: scripts/install-deps test");
        for by_s in [3_600, -3_600, 0] {
            clock.set(by_s).unwrap();
        }
        assert!(!is_read_by(std::process::id().cast_signed()), "this one was started without it");
    }
}
