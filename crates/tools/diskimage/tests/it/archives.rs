//! Archives as sources, and the preflight checks.

use dujiang_diskimage::Level::{Failure, Pass, Warning};
use dujiang_diskimage::Target::{Container, VirtualMachine};
use tar::EntryType::{self, Char, Directory, Link, Regular, Symlink};

use crate::fixture::{BYTES_MAX, Fixture, level, members};

type Members<'a> = &'a [(EntryType, &'a str, &'a str)];

/// Writes members that tar(1) would refuse to create.
fn crafted(members: Members) -> Fixture {
    let mut builder = tar::Builder::new(Vec::new());
    for (kind, name, link) in members {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_link_name_literal(link).unwrap();
        header.set_entry_type(*kind);
        header.set_mode(0o644);
        header.set_uid(3_000_000);
        header.set_gid(42);
        header.set_size(0);
        header.set_cksum();
        builder.append(&header, std::io::empty()).unwrap();
    }

    let fixture = Fixture::new(":");
    std::fs::write(fixture.path("source"), builder.into_inner().unwrap()).unwrap();
    fixture
}

#[test]
fn normalizes_archives() {
    for (script, format) in [
        ("archive", "tar"),
        ("archive --format=pax", "tar"),
        (
            "truncate -s 1M root/sparse; echo end >>root/sparse; archive --sparse",
            "tar",
        ),
        ("cd root; tar -cf ../source *", "tar"),
        ("archive --gzip", "tar+gzip"),
        ("archive --xz", "tar+xz"),
        ("archive --zstd", "tar+zstd"),
    ] {
        Fixture::new(script).assert_converted(script, format);
    }
}

#[test]
fn adds_parents_keeps_owners_and_drops_devices() {
    let fixture = crafted(&[
        (Regular, "/a//b", ""),
        (Char, "null", ""),
        (Link, "zero", "null"),
    ]);
    let prepared = fixture.prepare(Container, u64::MAX).unwrap();
    let members = members(&prepared);
    assert_eq!(members.keys().collect::<Vec<_>>(), ["./", "./a/", "./a/b"]);
    assert_eq!(
        (
            members["./a/b"].0.uid().unwrap(),
            members["./a/b"].0.gid().unwrap()
        ),
        (3_000_000, 42)
    );
    assert_eq!(level(&prepared, "devices"), Some(Warning));
    assert_eq!(
        serde_json::to_value(&prepared.report).unwrap()["checks"][0]["level"],
        "warning"
    );
}

#[test]
fn rejects_members_that_escape() {
    let cases: [(Members, &str); 8] = [
        (&[(Regular, "a/../../b", "")], "`..`"),
        (&[(Link, "a", "../b")], "`..`"),
        (&[(Link, "a", "/etc/shadow")], "not an earlier file"),
        (
            &[(Symlink, "a", "/etc"), (Regular, "a/b/c", "")],
            "is a symbolic link",
        ),
        (
            &[(Symlink, "a", "/etc"), (Link, "b", "a/shadow")],
            "not an earlier file",
        ),
        (
            &[
                (Symlink, "a", "/etc"),
                (Link, "b", "a"),
                (Regular, "b/c", ""),
            ],
            "is a symbolic link",
        ),
        (&[(Symlink, "a", "/etc"), (Directory, "a", "")], "conflicts"),
        (&[(Symlink, ".", "/etc")], "conflicts"),
    ];
    for (members, expected) in cases {
        crafted(members).assert_rejected(Container, &format!("{members:?}"), expected);
    }
}

#[test]
fn rejects_bad_archives() {
    for (script, expected) in [
        (": >source", "is not a regular file with"),
        ("mkfifo source", "is not a regular file with"),
        ("seq 1000 | gzip >source", "not a tar archive"),
        ("archive; truncate -s 100000 source", "truncated"),
        ("archive; truncate -s 512 source", "marker is missing"),
        ("archive; echo more >>source", "data follows"),
        ("archive --gzip; truncate -s -4 source", "gzip failed"),
        (
            "truncate -s 20M root/bomb; archive --zstd",
            "exceeds the limit",
        ),
        (
            "truncate -s 1T root/bomb; archive --sparse",
            "exceeds the limit",
        ),
        ("archive; truncate -s 20M source", "padding"),
        (
            "truncate -s 1M root/sparse; archive --sparse --format=pax",
            "sparse files",
        ),
    ] {
        Fixture::new(script).assert_rejected(Container, script, expected);
    }
    Fixture::new("archive").assert_rejected(VirtualMachine, "tar", "needs an uncompressed disk");
}

#[test]
fn limits_the_output_exactly() {
    let fixture = Fixture::new("archive");
    let bytes = fixture.prepare(Container, BYTES_MAX).unwrap().report.bytes;
    assert!(fixture.prepare(Container, bytes).is_ok());
    assert!(fixture.prepare(Container, bytes - 1).is_err());
}

#[test]
fn reports_preflight_checks() {
    for (file, content, name, expected) in [
        ("usr/lib/os-release", "", "os", Warning),
        (
            "usr/lib/systemd",
            r"\177ELF\2\1\1\0\0\0\0\0\0\0\0\0\2\0\53\0",
            "architecture",
            Failure,
        ),
        ("usr/lib/systemd", "#!/bin/sh", "architecture", Failure),
        (
            "usr/lib/systemd",
            "#! /usr/bin/shell -e",
            "architecture",
            Pass,
        ),
        ("etc/hostname", "server", "cloud-init", Warning),
        ("etc/fstab", "UUID=1\t/ ext4 defaults 0 1", "fstab", Warning),
        (
            "etc/fstab",
            "#/dev/sda1 / ext4\ntmpfs /tmp tmpfs",
            "fstab",
            Pass,
        ),
        (
            "etc/network/interfaces",
            "iface lo inet loopback\niface eth0 inet dhcp",
            "network",
            Pass,
        ),
        (
            "etc/network/interfaces",
            "iface eth0 inet static",
            "network",
            Warning,
        ),
        (
            "etc/network/interfaces.d/a",
            "iface ens3 inet dhcp",
            "network",
            Warning,
        ),
        (
            "etc/netplan/a.yaml",
            "ethernets:\n eth0:\n  nameservers:\n   addresses: [10.0.0.1]",
            "network",
            Pass,
        ),
        (
            "etc/netplan/a.yaml",
            "addresses:\n - 10.0.0.2/24",
            "network",
            Warning,
        ),
        (
            "etc/netplan/a.yaml",
            "ethernets:\n enp1s0:",
            "network",
            Warning,
        ),
        (
            "etc/systemd/network/a.network",
            "Address=10.0.0.2/24",
            "network",
            Warning,
        ),
        (
            "etc/sysconfig/network-scripts/ifcfg-lo",
            "IPADDR=127.0.0.1",
            "network",
            Pass,
        ),
    ] {
        let script = format!(
            "cp root/usr/lib/systemd root/usr/bin/shell; mkdir -p $(dirname root/{file})
            printf '{content}' >root/{file}; archive"
        );
        let prepared = Fixture::new(&script).prepare(Container, BYTES_MAX).unwrap();
        assert_eq!(level(&prepared, name), Some(expected), "{file}: {content}");
        assert_eq!(
            prepared.report.passed(),
            expected != Failure,
            "{file}: {content}"
        );
    }
}

#[test]
fn resolves_init_only_inside_the_image() {
    for target in [
        "/bin/sh",
        "../../../../../../bin/sh",
        "init",
        "/etc/os-release",
    ] {
        let fixture = Fixture::new(&format!("ln -sfn {target} root/usr/sbin/init; archive"));
        assert_eq!(
            level(&fixture.prepare(Container, BYTES_MAX).unwrap(), "init"),
            Some(Failure),
            "{target}"
        );
    }
}
