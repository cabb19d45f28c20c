//! A small root file system in a temporary directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::PathBuf;
use std::process::Command;

use dujiang_diskimage::{Error, Level, Prepared, Target, prepare};
use tar::{EntryType, Header};
use tempfile::TempDir;

pub(crate) const BYTES_MAX: u64 = 16 << 20;

/// Shell functions that build sources from the directory `root`.
const FUNCTIONS: &str = r#"
poke() { printf "$3" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; }
ext() { mkfs.ext4 -q -d root "$@" fs 4M; }
edit() { printf '%s\n' "$@" | debugfs -w -f - fs; }
convert() { qemu-img convert -f raw -O "$@" fs source; }
archive() { tar -C root -cf source "$@" .; }
partition() { dd if=fs of=source bs=1M seek=1 status=none; truncate -s 6M source; poke source 510 '\125\252'; }
mbr() { partition; poke source 450 '\203\0\0\0\0\10\0\0\0\40'; }
crc() { dd if=source bs=1 skip="$1" count="$2" status=none | gzip | tail -c 8 | head -c 4 |
  dd of=source bs=1 seek="$3" conv=notrunc status=none; }
gpt() {
  partition; poke source 450 '\356\0\0\0\1\0\0\0\377\57'
  poke source 512 'EFI PART\0\0\1\0\134'; poke source 536 '\1'; poke source 544 '\377\57'
  poke source 552 '\42'; poke source 560 '\336\57'; poke source 584 '\2\0\0\0\0\0\0\0\4\0\0\0\200'
  poke source 1024 'type'; poke source 1056 '\0\10'; poke source 1064 '\377\47'
  crc 1024 512 600; crc 512 92 528
}
"#;

const ROOT: &str = r#"
mkdir -p work root/etc root/usr/sbin root/usr/lib root/usr/bin; cd root
ln -s usr/sbin sbin; ln -s /usr/lib/systemd usr/sbin/init; ln -s ../usr/lib/os-release etc/os-release
head -c 64 /bin/sh >usr/lib/systemd; chmod 755 usr/lib/systemd
echo 'PRETTY_NAME="Example Linux 1"' >usr/lib/os-release
seq 50000 >usr/bin/su; chmod 4755 usr/bin/su; ln usr/bin/su usr/bin/sudo
long=$(printf %0150d 0); echo long >"$long"; ln -s "./$long" link; mkfifo fifo
"#;

pub(crate) struct Fixture(TempDir);

impl Fixture {
    /// Runs a script that creates the file `source`.
    pub(crate) fn new(script: &str) -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        fixture.shell(&format!("({ROOT}); {script}"));
        fixture
    }

    pub(crate) fn shell(&self, script: &str) {
        let mut command = Command::new("sh");
        command
            .arg("-ec")
            .arg(format!("PATH=$PATH:/usr/sbin:/sbin{FUNCTIONS}{script}"))
            .current_dir(&self.0);

        let output = command.output().unwrap();
        assert!(
            output.status.success(),
            "{script}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn prepare(&self, target: Target, bytes_max: u64) -> Result<Prepared, Error> {
        let before = fs::read_dir(self.path("work")).unwrap().count();
        let result = prepare(
            &self.path("source"),
            target,
            bytes_max,
            &self.path("work"),
            &|_| {},
        );
        assert_eq!(
            fs::read_dir(self.path("work")).unwrap().count(),
            before + usize::from(result.is_ok())
        );

        result
    }

    #[track_caller]
    pub(crate) fn assert_rejected(&self, target: Target, case: &str, expected: &str) {
        let error = self.prepare(target, BYTES_MAX).expect_err(case).to_string();
        assert!(error.contains(expected), "{case}: {error}");
    }

    /// Converts the source for a container, and compares the result with `root`.
    pub(crate) fn assert_converted(&self, case: &str, format: &str) -> Prepared {
        let prepared = self.prepare(Target::Container, BYTES_MAX).expect(case);
        let report = &prepared.report;
        assert!(report.passed(), "{case}: {report:?}");
        assert_eq!(
            (report.format.as_str(), report.os.as_deref()),
            (format, Some("Example Linux 1")),
            "{case}"
        );

        let members = members(&prepared);
        let links = ["./usr/bin/su", "./usr/bin/sudo"].map(|name| members[name].0.entry_type());
        assert!(
            links.contains(&EntryType::Link) && links.contains(&EntryType::Regular),
            "{case}"
        );

        self.shell(&format!(
            "mkdir out; tar -C out -xpf {}; diff -r --no-dereference -x fifo -x lost+found root out >&2
            test -u out/usr/bin/su; test -p out/fifo",
            prepared.file.display()
        ));
        prepared
    }
}

/// Returns the members of the output, and checks that it is normalized.
pub(crate) fn members(prepared: &Prepared) -> BTreeMap<String, (Header, Vec<u8>)> {
    let mut members = BTreeMap::new();
    for entry in tar::Archive::new(File::open(&prepared.file).unwrap())
        .entries()
        .unwrap()
    {
        let mut entry = entry.unwrap();
        let name = String::from_utf8(entry.path_bytes().into_owned()).unwrap();
        assert!(
            name.starts_with("./") && members.is_empty() == (name == "./"),
            "{name}"
        );
        assert_eq!(entry.header().as_gnu().unwrap().username_bytes(), b"");

        let mut data = Vec::new();
        entry.read_to_end(&mut data).unwrap();
        members.insert(name, (entry.header().clone(), data));
    }

    members
}

pub(crate) fn level(prepared: &Prepared, name: &str) -> Option<Level> {
    prepared
        .report
        .checks
        .iter()
        .find(|check| check.name == name)
        .map(|check| check.level)
}
