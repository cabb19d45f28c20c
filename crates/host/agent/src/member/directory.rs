//! The member's files. Its record lies outside etcd's directory, so that lost data is not mistaken for a first start.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_api::member::Resumption;
use dujiang_service::files;
use dujiang_types::Revision;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const RECORD_FILE: &str = "member.json";
const ETCD_DIR: &str = "etcd";
/// A restored or recovered store with its record, until the agent installs it.
const REPLACEMENT_DIR: &str = "etcd.next";
const REPLACED_PREFIX: &str = "etcd.replaced-";
const REPLACED_MAX: usize = 3;
/// An operator's statement that no unreachable control host has replaced the store.
const RESUME_FILE: &str = "run/store-resume";

/// How far a host has come in becoming a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It creates the platform's first cluster. No other stage leads back here.
    Founding,
    /// It must be added to the cluster. Any data that it has is obsolete.
    #[default]
    Enrolled,
    /// It was added, and catches up.
    Learner,
    /// It counts toward the quorum, so it must never start without its data.
    Voter,
}

/// Content of `member.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The latest generation of the store that the host knows.
    pub generation: Revision,
    /// Its part in that generation.
    pub stage: Stage,
    /// The other members on control hosts, each of which could start a later generation.
    pub control_hosts: BTreeSet<IpAddr>,
    /// The last time that an operator lifted the fence. The leader copies it to the audit log.
    pub resumed: Option<Resumption>,
}

/// Makes the host in `data` found a new platform's store, unless it already has a member.
pub fn found(data: &Path) -> io::Result<()> {
    MemberDir::of(data).initialize(&MemberRecord {
        stage: Stage::Founding,
        ..MemberRecord::default()
    })
}

/// Makes the host in `data` join the store through the control hosts at `others`, unless it already has a member.
pub fn enroll(data: &Path, others: &[IpAddr]) -> io::Result<()> {
    MemberDir::of(data).initialize(&MemberRecord {
        control_hosts: others.iter().copied().collect(),
        ..MemberRecord::default()
    })
}

/// The member's part of a host's data directory.
#[derive(Debug, Clone)]
pub struct MemberDir(PathBuf);

impl MemberDir {
    /// The member of the host in `data`.
    pub fn of(data: &Path) -> Self {
        Self(data.to_owned())
    }

    /// etcd's data directory.
    pub fn etcd(&self) -> PathBuf {
        self.0.join(ETCD_DIR)
    }

    /// Whether etcd would restart from its data. Like etcd, it goes by the write-ahead log.
    pub fn has_data(&self) -> bool {
        let entries = self.etcd().join("member/wal").read_dir();
        entries
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| entry.path().extension() == Some("wal".as_ref()))
    }

    /// Reads the record. A host that has lost it joins anew, which is always safe.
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

    /// Atomically hands the agent `staged`, the data directory of a new cluster whose only member is this host's.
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

    /// Whether a replacement waits to be installed.
    pub fn has_replacement(&self) -> bool {
        self.0.join(REPLACEMENT_DIR).exists()
    }

    /// Installs the replacement and returns its record. etcd must be stopped. Safe to repeat after an interruption.
    pub fn install_replacement(&self) -> io::Result<MemberRecord> {
        let replacement = self.0.join(REPLACEMENT_DIR);
        let record = Self::of(&replacement).record()?;

        self.set_data_aside()?;
        self.save(&record)?;
        fs::rename(replacement, self.etcd())?;
        files::sync_dir(&self.0)?;

        Ok(record)
    }

    /// Renames etcd's directory, if there is one. It may hold records that the current store lacks.
    pub(super) fn set_data_aside(&self) -> io::Result<()> {
        let name = format!("{REPLACED_PREFIX}{}", Timestamp::now().as_microsecond());
        files::if_exists(fs::rename(self.etcd(), self.0.join(name)))?;

        for outdated in self.replaced()?.iter().rev().skip(REPLACED_MAX) {
            files::remove_dir(outdated)?;
        }
        files::sync_dir(&self.0)
    }

    /// The directories that were set aside, oldest first.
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

    /// Asks the running agent to lift the fence once, on behalf of `operator`.
    pub fn request_resume(&self, operator: &str) -> io::Result<()> {
        files::write_atomically(
            &self.0.join(RESUME_FILE),
            operator.as_bytes(),
            files::MODE_SECRET,
        )
    }

    /// Consumes such a request, and returns its operator.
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
