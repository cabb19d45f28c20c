//! Validation of an application's volume, shared volume and writable paths.

use std::path::Path;

use dujiang_types::FieldErrors;

use crate::application::paths::{HOME, Location, PATHS_MAX, PathStorage, Paths, WORKDIR};
use crate::application::{Application, ApplicationSpec};

/// The smallest quota of a volume, in MiB.
const VOLUME_MIB_MIN: u64 = 32;
/// The largest quota of a volume, in MiB. Each block of 64 KiB is an object, and the metadata of all objects
/// must fit into the object store's etcd.
const VOLUME_MIB_MAX: u64 = 64 << 10;

pub(super) fn validate(
    spec: &ApplicationSpec,
    old: Option<&Application>,
    errors: &mut FieldErrors,
) {
    errors.require(
        spec.image.is_none() || spec.bucket.is_none_or(|bucket| !bucket.mount),
        "spec.bucket.mount",
        "a Pod cannot mount its bucket; use the S3 API, or remove `image`",
    );

    if let Some(paths) = &spec.paths {
        validate_paths(spec, paths, errors);
    }

    let Some(volume) = spec.volume else { return };
    errors.require(
        spec.image.is_none(),
        "spec.volume",
        "a Pod cannot mount a replicated volume; use a bucket, or remove `image`",
    );
    errors.range(
        "spec.volume.quota_mib",
        volume.quota_mib,
        VOLUME_MIB_MIN..=VOLUME_MIB_MAX,
    );
    errors.require(
        spec.runs_on_one_host(),
        "spec.volume",
        "only one host can mount it, so set `singleton: true` on the web process and on each worker",
    );
    errors.require(
        old.and_then(|old| old.spec.volume)
            .is_none_or(|old| old.quota_mib <= volume.quota_mib),
        "spec.volume.quota_mib",
        "cannot be lowered, because the file system cannot shrink",
    );
}

fn validate_paths(spec: &ApplicationSpec, paths: &Paths, errors: &mut FieldErrors) {
    errors.length("spec.paths", paths.len(), 0..=PATHS_MAX);
    errors.require(
        !spec.sdk || paths.is_empty(),
        "spec.paths",
        "does not apply to an application on the SDK",
    );

    let template = spec.template();
    let mut located = Vec::new();
    for (text, &storage) in paths.iter().take(PATHS_MAX) {
        let field = format!("spec.paths[{text:?}]");
        match Location::parse_in(text, template.image_workdir()) {
            Ok(location) => {
                validate_storage(spec, text, &location, storage, &field, errors);
                located.push((text, location, storage, field));
            }
            Err(error) => errors.require(false, &field, error.to_string()),
        }
    }

    // A mount point within a volume would be a file that the program controls.
    for (text, location, _, field) in &located {
        for (other, outer, storage, _) in &located {
            let can_contain =
                *storage == PathStorage::Scratch && !outer.is_file && outer.path != location.path;
            errors.require(
                other == text || can_contain || !location.path.starts_with(&outer.path),
                field,
                format!(
                    "lies within {other}, but only a scratch directory can contain another path"
                ),
            );
        }
    }
}

fn validate_storage(
    spec: &ApplicationSpec,
    text: &str,
    location: &Location,
    storage: PathStorage,
    field: &str,
    errors: &mut FieldErrors,
) {
    errors.require(
        storage != PathStorage::Volume || spec.volume.is_some(),
        field,
        "needs a volume; add `volume: { quota_mib: 1024 }`",
    );
    errors.require(
        storage != PathStorage::Shared || spec.bucket.is_some_and(|bucket| bucket.mount),
        field,
        "needs a shared volume; add `bucket: { quota_mib: 1024, mount: true }`",
    );

    // A volume's directory is filled only once, so later releases would run the first release's code.
    errors.require(
        storage == PathStorage::Scratch
            || spec.root_image.is_some()
            || location.path != Path::new(WORKDIR),
        field,
        "the whole working directory can only be scratch space; name the directories with lasting files, such as ./uploads",
    );
    errors.require(
        location.path == Path::new(HOME) || !Path::new(HOME).starts_with(&location.path),
        field,
        "contains the home directory; name that directory as ~/",
    );

    // Only the image knows its working directory, and Kubernetes mounts only directories.
    errors.require(
        spec.image.is_none() || text.starts_with('/') && !location.is_file,
        field,
        "a Pod can map only a directory with an absolute path, such as /var/cache/nginx",
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::workload;

    #[test]
    fn refuses_paths_that_cannot_be_mapped() {
        let volume = json!({"quota_mib": 64});
        for (fields, expected) in [
            (
                json!({"paths": {".": "scratch", "./up": "volume"}, "volume": volume}),
                "",
            ),
            (
                json!({"paths": {"/up": "shared"}, "bucket": {"quota_mib": 8, "mount": true}}),
                "",
            ),
            (
                json!({"paths": {"/var/cache/a": "scratch"}, "image": "x"}),
                "",
            ),
            (json!({"paths": {"./up": "volume"}}), "needs a volume"),
            (
                json!({"paths": {"/up": "shared"}, "bucket": {"quota_mib": 8}}),
                "needs a shared volume",
            ),
            (
                json!({"paths": {".": "volume"}, "volume": volume}),
                "only be scratch",
            ),
            (
                json!({"paths": {"a": "volume", "a/b": "scratch"}, "volume": volume}),
                "lies within a,",
            ),
            (
                json!({"paths": {"a": "scratch", "/app/a": "scratch"}}),
                "lies within",
            ),
            (json!({"paths": {"../a": "scratch"}}), "must be a path"),
            (json!({"paths": {"/etc/a": "scratch"}}), "overlaps /etc"),
            (json!({"paths": {"./a": "scratch"}, "image": "x"}), "a Pod"),
            (json!({"paths": {"./a": "scratch"}, "sdk": true}), "SDK"),
        ] {
            let mut spec = json!({"command": "x", "instances": 1, "routes": [], "singleton": true});
            spec.as_object_mut()
                .unwrap()
                .extend(fields.as_object().unwrap().clone());

            let mut errors = FieldErrors::default();
            validate(&serde_json::from_value(spec).unwrap(), None, &mut errors);
            let found = format!("{:?}", errors.0);
            assert_eq!(
                errors.0.is_empty(),
                expected.is_empty(),
                "{fields}: {found}"
            );
            assert!(found.contains(expected), "{fields}: {found}");
        }
    }

    #[test]
    fn refuses_what_could_run_or_write_twice() {
        let volume = json!({"quota_mib": 64});
        let shared = json!({"quota_mib": 64, "mount": true});
        let worker = |singleton: bool| json!({"beat": {"command": ["x"], "singleton": singleton}});

        for (fields, is_valid) in [
            (
                json!({"singleton": true, "volume": volume, "processes": worker(true)}),
                true,
            ),
            (
                json!({"singleton": true, "volume": volume, "processes": worker(false)}),
                false,
            ),
            (json!({"volume": volume}), false),
            (json!({"bucket": shared, "instances": 2}), true),
            (json!({"bucket": shared, "image": "x"}), false),
            (json!({"singleton": true, "instances": 2}), false),
            (json!({"processes": worker(true), "instances": 2}), true),
            (json!({"processes": worker(true), "image": "x"}), true),
            (
                json!({"singleton": true, "volume": volume, "image": "x"}),
                false,
            ),
            (json!({"singleton": true, "cache": {"memory_mib": 8}}), true),
        ] {
            let mut spec = json!({"command": "x", "instances": 1, "routes": []});
            spec.as_object_mut()
                .unwrap()
                .extend(fields.as_object().unwrap().clone());

            let mut errors = FieldErrors::default();
            let spec = serde_json::from_value(spec).unwrap();
            workload::validate(&spec, None, &mut errors);
            validate(&spec, None, &mut errors);
            assert_eq!(errors.0.is_empty(), is_valid, "{fields}");
        }
    }
}
