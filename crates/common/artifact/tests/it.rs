//! Packages and their signatures under tampering.

use std::fs;

use dujiang_artifact::{BuildOutputs, Layout, Metadata, pack, read_metadata, unpack};
use dujiang_pki::ReleaseKey;
use dujiang_release::project::Project;
use dujiang_release::release::Provenance;

#[test]
fn package_round_trips_and_every_alteration_is_detected() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let text = "name: a\ncommand: [a]\nfiles: [lib]";
    fs::create_dir(dir.join("lib")).unwrap();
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
fn rejects_links_and_escaping_paths() {
    let dir = tempfile::tempdir().unwrap();
    for (name, kind) in [
        ("../a", tar::EntryType::Regular),
        ("/a", tar::EntryType::Regular),
        ("a", tar::EntryType::Symlink),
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
