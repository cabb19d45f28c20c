//! Disks as sources.

use dujiang_diskimage::Level::{Pass, Warning};
use dujiang_diskimage::Target::{Container, VirtualMachine};

use crate::fixture::{BYTES_MAX, Fixture, level, members};

#[test]
#[ignore = "extended: builds disk images"]
fn reads_root_file_systems() {
    for (script, format) in [
        ("ext; mv fs source", "raw"),
        ("ext -t ext2; mv fs source", "raw"),
        ("ext -t ext3; mbr", "raw"),
        ("ext -b 4096; gpt", "raw"),
        // Enough fragments for an extent tree with an index node, in several block groups.
        (
            "for n in $(seq 9); do poke root/holes ${n}0000 x; done; ext -g 1024 -N 32; mv fs source",
            "raw",
        ),
        ("ext; convert qcow2", "qcow2"),
        ("ext; convert qcow2 -c -o compat=0.10", "qcow2"),
        (
            "ext; convert qcow2 -o preallocation=metadata; qemu-img snapshot -c old source",
            "qcow2",
        ),
        ("ext; convert vmdk", "vmdk"),
        ("ext; convert vmdk -o subformat=streamOptimized", "vmdk"),
    ] {
        let prepared = Fixture::new(script).assert_converted(script, format);
        assert_eq!(level(&prepared, "root"), Some(Pass), "{script}");
    }
}

#[test]
fn reads_unwritten_extents_as_zeros() {
    // The preallocated blocks hold stale data, and written blocks follow them.
    let script = "yes | head -c 16384 >root/table; ext -b 1024
        edit 'punch table 0 7' 'fallocate table 0 7'; debugfs -R 'ex table' fs | grep -q Uninit
        dd if=/dev/zero of=root/table bs=1024 count=8 conv=notrunc; mv fs source";
    Fixture::new(script).assert_converted(script, "raw");
}

#[test]
fn keeps_owners_and_reports_what_is_dropped() {
    let fixture = Fixture::new(
        "ext; edit 'mknod null c 1 3' 'ea_set usr/lib/systemd user.a b' 'sif etc uid 100000' 'sif etc gid 42'
        mv fs source",
    );
    let prepared = fixture.prepare(Container, BYTES_MAX).unwrap();
    let members = members(&prepared);
    assert_eq!(
        (
            members["./etc/"].0.uid().unwrap(),
            members["./etc/"].0.gid().unwrap()
        ),
        (100_000, 42)
    );
    assert!(!members.contains_key("./null"));
    assert_eq!(
        [level(&prepared, "devices"), level(&prepared, "xattrs")],
        [Some(Warning); 2]
    );
    assert!(
        prepared
            .report
            .checks
            .iter()
            .any(|check| check.detail.contains("attributes were dropped"))
    );
}

#[test]
fn converts_disks_for_virtual_machines() {
    for (script, os) in [
        ("ext; gpt; cp source fs", Pass),
        ("ext; convert vmdk", Pass),
        ("truncate -s 4M fs; poke fs 0 XFSB; convert qcow2", Warning),
    ] {
        let fixture = Fixture::new(script);
        let prepared = fixture.prepare(VirtualMachine, BYTES_MAX).expect(script);
        assert!(prepared.report.passed(), "{script}");
        assert_eq!(
            [level(&prepared, "os"), level(&prepared, "firmware")],
            [Some(os), Some(Warning)],
            "{script}"
        );

        fixture.shell(&format!(
            "qemu-img compare -f raw -F qcow2 fs {}",
            prepared.file.display()
        ));
    }
}

#[test]
fn limits_the_qcow2_output() {
    let fixture = Fixture::new("yes | head -c 16M >source; poke source 0 XFSB");
    fixture.assert_rejected(VirtualMachine, "full disk", "the qcow2 image exceeds");
}

#[test]
#[ignore = "extended: builds disk images"]
fn rejects_bad_disks() {
    for (script, expected) in [
        (
            "ext; qemu-img create -f qcow2 -b fs -F raw source",
            "backing file",
        ),
        (
            "qemu-img create -f qcow2 -o data_file=data source 1M",
            "external data file",
        ),
        (
            "qemu-img create -f vmdk -o subformat=monolithicFlat source 1M",
            "external extents",
        ),
        (
            "qemu-img create -f vmdk -o subformat=twoGbMaxExtentSparse a 1M; mv a-s001 source",
            "external extents",
        ),
        (
            r"qemu-img create -f vmdk source 1M; poke source 12 '\0\0\0\0'",
            "external extents",
        ),
        (
            "qemu-img create -f vmdk a 1M; qemu-img create -f vmdk -b a -F vmdk source",
            "parent disk",
        ),
        ("qemu-img create -f qcow2 source 1T", "virtual size"),
        (r"printf 'QFI\373' >source", "corrupt"),
        ("ext; convert qcow2; truncate -s 400K source", "truncated"),
        ("ext; convert qcow2; truncate -s -1K source", "truncated"),
        ("ext; convert vmdk; truncate -s -1K source", "truncated"),
        (
            "ext; convert vmdk -o subformat=streamOptimized; truncate -s 100K source",
            "truncated",
        ),
        ("ext; mbr; truncate -s 3M source", "truncated"),
        ("ext; gpt; truncate -s 3M source", "truncated"),
        ("ext; head -c 3M fs >source", "truncated"),
        (r"ext; poke fs 1048 '\25'; mv fs source", "superblock"),
        ("ext; edit 'ln / etc/loop'; mv fs source", "directory loop"),
        (
            "ext; edit 'sif link size 0x10000000000'; mv fs source",
            "too long",
        ),
    ] {
        let fixture = Fixture::new(script);
        fixture.assert_rejected(Container, script, expected);
        fixture.assert_rejected(VirtualMachine, script, expected);
    }
}

#[test]
fn rejects_file_systems_that_a_container_cannot_import() {
    for (script, expected) in [
        (
            "truncate -s 4M fs; poke fs 512 LABELONE; mbr",
            "partition 1 contains LVM; export an archive",
        ),
        (
            "truncate -s 4M source; poke source 0 XFSB",
            "contains XFS; export an archive",
        ),
        ("rm -r root/etc; ext; mbr", "lacks /etc"),
        ("ext -O inline_data; mbr", "not supported"),
        (
            "ext; edit 'feature needs_recovery'; mbr",
            "not unmounted cleanly",
        ),
        (
            "ext; edit 'sif usr/bin/su size 0x1000000000'; mbr",
            "exceeds the limit",
        ),
    ] {
        Fixture::new(script).assert_rejected(Container, script, expected);
    }
}
