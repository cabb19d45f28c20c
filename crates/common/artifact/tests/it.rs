//! Packages and their signatures under tampering.

use std::fs;
use std::os::unix::fs::symlink;

use dujiang_artifact::{
    BuildOutputs, Layout, Metadata, pack, pack_source, read_metadata, unpack, validate,
};
use dujiang_pki::ReleaseKey;
use dujiang_release::project::Project;
use dujiang_release::release::Provenance;

#[test]
fn package_round_trips_and_every_alteration_is_detected() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let text = "name: a\ncommand: [a]\nfiles: [lib]";
    fs::create_dir_all(dir.join("lib/tmp/pids")).unwrap();
    fs::write(dir.join("lib/a.py"), "pass").unwrap();
    fs::write(dir.join("dujiang.yaml"), text).unwrap();
    let provenance = Provenance {
        commit: "a".repeat(40),
        committed_at: jiff::Timestamp::UNIX_EPOCH,
        image: None,
    };
    let project = Project::parse(text).unwrap();
    let outputs = BuildOutputs {
        provenance,
        junit: Vec::new(),
        sbom: None,
    };
    let metadata = Metadata::collect(dir, &project, &outputs).unwrap();
    pack(
        dir,
        &project,
        &metadata,
        fs::File::create(dir.join("package")).unwrap(),
    )
    .unwrap();
    let layout = Layout(dir.join("layout"));
    let key = ReleaseKey::generate().unwrap();
    let image = layout
        .create(
            &dir.join("package"),
            ("a", "test"),
            &outputs.provenance,
            &key,
        )
        .unwrap();

    let package = layout.verify(&image, &key).unwrap();
    assert_eq!(
        (
            read_metadata(&package).unwrap(),
            metadata.components().unwrap()
        ),
        (metadata.clone(), 1)
    );
    unpack(&package, &dir.join("out")).unwrap();
    assert_eq!(
        fs::read_to_string(dir.join("out/lib/a.py")).unwrap(),
        "pass"
    );
    assert!(dir.join("out/lib/tmp/pids").is_dir());

    assert!(
        layout
            .verify(&image, &ReleaseKey::generate().unwrap())
            .unwrap_err()
            .to_string()
            .contains("no valid signature")
    );
    let blobs = fs::read_dir(layout.blob(""))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    // Nothing reads the two image configurations.
    for path in blobs
        .chain([layout.0.join("index.json")])
        .filter(|path| !fs::read_to_string(path).unwrap().contains("rootfs"))
    {
        let original = fs::read(&path).unwrap();
        fs::write(&path, [&original[..], b"x"].concat()).unwrap();
        assert!(layout.verify(&image, &key).is_err(), "{}", path.display());
        fs::write(&path, original).unwrap();
    }
}

#[test]
fn rejects_hard_links_and_escaping_paths() {
    let dir = tempfile::tempdir().unwrap();
    for (name, kind) in [
        ("../a", tar::EntryType::Regular),
        ("/a", tar::EntryType::Regular),
        ("a", tar::EntryType::Link),
        ("a", tar::EntryType::Char),
    ] {
        let mut header = tar::Header::new_gnu();
        header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();

        let package = dir.path().join("package");
        fs::write(&package, header.as_bytes()).unwrap();
        assert!(
            read_metadata(&package)
                .unwrap_err()
                .to_string()
                .contains("not a regular file"),
            "{name}"
        );
        assert!(unpack(&package, &dir.path().join("out")).is_err());
    }
}

#[test]
fn symbolic_links_are_kept_and_never_followed() {
    let dir = tempfile::tempdir().unwrap();
    let [project, outside, package, out] =
        ["project", "outside", "package", "out"].map(|name| dir.path().join(name));
    fs::create_dir_all(project.join("bin")).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("key"), "private content").unwrap();

    let links = [
        ("bin/file", outside.join("key")),
        ("bin/directory", outside),
        ("bin/dangling", "../missing/".repeat(20).into()),
    ];
    for (name, target) in &links {
        symlink(target, project.join(name)).unwrap();
    }

    pack_source(
        &project,
        vec!["bin".to_owned()],
        fs::File::create(&package).unwrap(),
    )
    .unwrap();
    assert!(
        !fs::read_to_string(&package)
            .unwrap()
            .contains("private content")
    );

    unpack(&package, &out).unwrap();
    for (name, target) in links {
        assert_eq!(fs::read_link(out.join(name)).unwrap(), target);
    }
}

#[test]
fn nothing_is_written_through_a_symbolic_link() {
    use tar::EntryType::{Regular, Symlink};

    for entries in [
        [("a", Symlink), ("a/b", Regular)],
        [("a", Symlink), ("a/b/c", Symlink)],
        [("a/b", Symlink), ("a", Symlink)],
        [("a", Symlink), ("a", Regular)],
    ] {
        let dir = tempfile::tempdir().unwrap();
        let outside = tempfile::tempdir().unwrap();
        let mut builder = tar::Builder::new(Vec::new());
        for (name, kind) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(0);
            header.set_mode(0o644);
            builder
                .append_link(&mut header, name, outside.path())
                .unwrap();
        }

        let package = dir.path().join("package");
        fs::write(&package, builder.into_inner().unwrap()).unwrap();
        assert!(
            unpack(&package, &dir.path().join("out")).is_err(),
            "{entries:?}"
        );
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "{entries:?}");
    }
}

#[test]
fn empty_directories_are_kept_without_directory_entries() {
    let dir = tempfile::tempdir().unwrap();
    let [project, package, out] = ["project", "package", "out"].map(|name| dir.path().join(name));
    fs::create_dir_all(project.join("tmp/pids")).unwrap();
    fs::create_dir(project.join("logs")).unwrap();

    let names = vec!["tmp".to_owned(), "logs".to_owned()];
    pack_source(&project, names, fs::File::create(&package).unwrap()).unwrap();
    unpack(&package, &out).unwrap();
    assert!(out.join("tmp/pids").is_dir() && out.join("logs").is_dir());
    assert_eq!(read_metadata(&package).unwrap(), Metadata::default());

    // Version 0.1 would refuse any other type.
    let mut archive = tar::Archive::new(fs::File::open(&package).unwrap());
    for entry in archive.entries().unwrap() {
        assert!(entry.unwrap().header().entry_type().is_file());
    }
}

#[test]
fn no_empty_directory_is_created_outside() {
    let outside = tempfile::tempdir().unwrap();
    let absolute = format!("{}/a", outside.path().display());

    for (path, is_relative) in [("../a", false), (&absolute, false), ("link/a", true)] {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        builder
            .append_link(&mut header, "link", outside.path())
            .unwrap();

        let mut header = tar::Header::new_gnu();
        header.set_size(path.len() as u64);
        builder
            .append_data(&mut header, ".dujiang/empty-directories", path.as_bytes())
            .unwrap();

        let dir = tempfile::tempdir().unwrap();
        let package = dir.path().join("package");
        fs::write(&package, builder.into_inner().unwrap()).unwrap();
        assert_eq!(validate(&package).is_ok(), is_relative, "{path}");
        assert!(unpack(&package, &dir.path().join("out")).is_err(), "{path}");
        assert!(!dir.path().join("a").exists() && !outside.path().join("a").exists());
    }
}

#[test]
fn yaml_aliases_have_a_budget() {
    use std::fmt::Write as _;

    // The aliases would expand 64 KiB to 128 MiB. The other anchors keep the ratio of aliases to anchors low.
    let mut text = format!("name: a\ncommand:\n- &long {}\n", "a".repeat(64 << 10));
    for number in 0..2_048 {
        writeln!(text, "- &short{number} a\n- *long").unwrap();
    }

    let cause = Project::parse(&text).map(drop).unwrap_err().cause;
    assert!(cause.contains("too many aliases"), "{cause:.200}");
}
