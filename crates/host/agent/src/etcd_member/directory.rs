//! The files of the host's etcd member. The member's record lies outside etcd's directory, so that lost data cannot be
//! confused with a first start.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_api::host::etcd_member::Resumption;
use dujiang_service::files;
use dujiang_types::Revision;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const RECORD_FILE: &str = "member.json";
const ETCD_DIR: &str = "etcd";
/// The directory that holds a restored or recovered control store and its member record, until the agent installs them.
const REPLACEMENT_DIR: &str = "etcd.next";
const REPLACED_PREFIX: &str = "etcd.replaced-";
const REPLACED_MAX: usize = 3;
/// The file by which an operator states that no unreachable control host has replaced the control store, so that the
/// fenced etcd member may run again.
const RESUME_FILE: &str = "run/store-resume";

/// How far a host has come in becoming a voting etcd member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The host creates the platform's first etcd cluster. No other stage leads back here.
    Founding,
    /// The host must still be added to the etcd cluster. Any etcd data that the host has is obsolete.
    #[default]
    Enrolled,
    /// The host was added to the etcd cluster without a vote, and is copying the store.
    Learner,
    /// The member counts toward etcd's quorum, so it must never start without its data.
    Voter,
}

/// The agent's durable record of its etcd member, stored in `member.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The latest store generation that the host knows. Each restore or recovery of the control store begins a new
    /// generation.
    pub generation: Revision,
    /// How far this host has come in joining the etcd cluster of that generation.
    pub stage: Stage,
    /// The addresses of the other etcd members on control hosts. An operator could start a later store generation on
    /// any of these hosts.
    pub control_hosts: BTreeSet<IpAddr>,
    /// When and by whom this etcd member was last allowed to run without answers from all control hosts. The leader
    /// copies the entry to the audit log.
    pub resumed: Option<Resumption>,
}

/// Marks the host with the data directory `data` as the founder of a new platform's etcd cluster. Does nothing if the
/// host already has a member record.
pub fn found(data: &Path) -> io::Result<()> {
    MemberDir::of(data).initialize(&MemberRecord {
        stage: Stage::Founding,
        ..MemberRecord::default()
    })
}

/// Marks the host with the data directory `data` for joining the etcd cluster through the control hosts at `others`.
/// Does nothing if the host already has a member record.
pub fn enroll(data: &Path, others: &[IpAddr]) -> io::Result<()> {
    MemberDir::of(data).initialize(&MemberRecord {
        control_hosts: others.iter().copied().collect(),
        ..MemberRecord::default()
    })
}

/// The files of the etcd member within a host's data directory.
#[derive(Debug, Clone)]
pub struct MemberDir(PathBuf);

impl MemberDir {
    /// The etcd member's files in the host data directory `data`.
    pub fn of(data: &Path) -> Self {
        Self(data.to_owned())
    }

    /// The path of the directory in which this host's etcd member stores its data.
    pub fn etcd(&self) -> PathBuf {
        self.0.join(ETCD_DIR)
    }

    /// Whether etcd has data from which it would restart. Like etcd itself, this looks for a write-ahead log file.
    pub fn has_data(&self) -> bool {
        let entries = self.etcd().join("member/wal").read_dir();
        entries
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| entry.path().extension() == Some("wal".as_ref()))
    }

    /// Reads `member.json`. A missing file yields a record that makes the host join the cluster again, which is always
    /// safe.
    pub fn record(&self) -> io::Result<MemberRecord> {
        Ok(files::read_json(&self.0.join(RECORD_FILE))?.unwrap_or_default())
    }

    pub(super) fn save(&self, record: &MemberRecord) -> io::Result<()> {
        files::write_json(&self.0.join(RECORD_FILE), record)
    }

    fn initialize(&self, record: &MemberRecord) -> io::Result<()> {
        if self.0.join(RECORD_FILE).try_exists()? {
            return Ok(());
        }
        self.save(record)
    }

    /// Atomically hands a restored or recovered store to the agent, which installs it in place of the current store.
    /// `staged` is the data directory of a new etcd cluster whose only member is this host.
    pub fn submit_replacement(&self, staged: &Path, generation: Revision) -> io::Result<()> {
        Self::of(staged).save(&MemberRecord {
            generation,
            stage: Stage::Voter,
            control_hosts: BTreeSet::new(),
            resumed: self.record().unwrap_or_default().resumed,
        })?;

        fs::rename(staged, self.0.join(REPLACEMENT_DIR))?;
        files::sync_dir(&self.0)
    }

    /// Whether a restored or recovered store waits for the agent to install it.
    pub fn has_replacement(&self) -> bool {
        self.0.join(REPLACEMENT_DIR).exists()
    }

    /// Sets the current etcd data aside, installs the restored or recovered store, and returns the new member record.
    /// etcd must be stopped. Safe to repeat after an interruption.
    pub fn install_replacement(&self) -> io::Result<MemberRecord> {
        let replacement = self.0.join(REPLACEMENT_DIR);
        let record = Self::of(&replacement).record()?;

        self.set_data_aside()?;
        self.save(&record)?;
        fs::rename(replacement, self.etcd())?;
        files::sync_dir(&self.0)?;

        Ok(record)
    }

    /// Renames etcd's directory, if there is one, and keeps the three newest such directories. The old data is not
    /// deleted at once, because it may hold records that the current store lacks.
    pub(super) fn set_data_aside(&self) -> io::Result<()> {
        let name = format!("{REPLACED_PREFIX}{}", Timestamp::now().as_microsecond());
        files::if_exists(fs::rename(self.etcd(), self.0.join(name)))?;

        for outdated in self.replaced()?.iter().rev().skip(REPLACED_MAX) {
            files::remove_dir(outdated)?;
        }
        files::sync_dir(&self.0)
    }

    /// The former etcd data directories that were set aside, oldest first.
    pub fn replaced(&self) -> io::Result<Vec<PathBuf>> {
        let mut replaced = Vec::new();
        for entry in self.0.read_dir()? {
            let entry = entry?;
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(REPLACED_PREFIX)
            {
                replaced.push(entry.path());
            }
        }

        replaced.sort_unstable();
        Ok(replaced)
    }

    /// Asks the running agent, on behalf of `operator`, to start its fenced etcd member once without answers from all
    /// control hosts.
    pub fn request_resume(&self, operator: &str) -> io::Result<()> {
        files::write_atomically(
            &self.0.join(RESUME_FILE),
            operator.as_bytes(),
            files::MODE_SECRET,
        )
    }

    /// Removes the pending request to start the fenced etcd member, which `request_resume` has written. Returns the
    /// name of the operator who made the request, or `None` if there is no request.
    pub(super) fn take_resume(&self) -> Option<String> {
        let file = self.0.join(RESUME_FILE);
        let operator = fs::read_to_string(&file).ok()?;

        fs::remove_file(file).ok().map(|()| operator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_data(etcd: &Path, content: &str) {
        fs::create_dir_all(etcd.join("member/wal")).unwrap();
        fs::write(etcd.join("member/wal/0.wal"), content).unwrap();
    }

    fn content(etcd: &Path) -> String {
        fs::read_to_string(etcd.join("member/wal/0.wal")).unwrap()
    }

    #[test]
    fn member_without_data_never_founds_again() {
        let data = tempfile::tempdir().unwrap();
        let dir = MemberDir::of(data.path());
        assert_eq!(dir.record().unwrap().stage, Stage::Enrolled);

        let voter = MemberRecord {
            stage: Stage::Voter,
            ..MemberRecord::default()
        };
        dir.save(&voter).unwrap();
        found(data.path()).unwrap();
        enroll(data.path(), &[]).unwrap();

        assert_eq!(dir.record().unwrap(), voter);
        assert!(!dir.has_data());
    }

    #[test]
    fn installs_replacement_after_any_interruption() {
        for completed_steps in 0..3 {
            let data = tempfile::tempdir().unwrap();
            let dir = MemberDir::of(data.path());
            let staged = data.path().join("staged");
            create_data(&dir.etcd(), "old");
            create_data(&staged, "new");
            dir.submit_replacement(&staged, Revision(7)).unwrap();

            if completed_steps > 0 {
                dir.set_data_aside().unwrap();
            }
            if completed_steps > 1 {
                let pending = MemberDir::of(&data.path().join(REPLACEMENT_DIR));
                dir.save(&pending.record().unwrap()).unwrap();
            }

            assert!(dir.has_replacement());
            dir.install_replacement().unwrap();

            assert!(dir.has_data() && !dir.has_replacement());
            assert_eq!(dir.record().unwrap().generation, Revision(7));
            assert_eq!(content(&dir.etcd()), "new");
            assert_eq!(content(&dir.replaced().unwrap()[0]), "old");
        }
    }
}
