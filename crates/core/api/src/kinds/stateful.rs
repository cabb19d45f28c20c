//! Validation of an application's volume and shared directory.

use dujiang_types::FieldErrors;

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
        spec.total_instance_count(2) == spec.total_instance_count(1),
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds::workload;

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
            (
                json!({"singleton": true, "cache": {"memory_mib": 8}}),
                false,
            ),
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
