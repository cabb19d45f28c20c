//! Validation of what an application's sandbox contains besides its release: a root image, mounts, ports and host names.

use std::ops::RangeInclusive;

use dujiang_types::FieldErrors;

use crate::application::ApplicationSpec;
use crate::application::paths::{PATHS_MAX, is_inside, mount_target};

const PORTS_MAX: usize = 16;
const ALIASES_MAX: usize = 256;
/// The ports of the sidecar, apart from the default of `PORT`.
const SIDECAR_PORTS: [RangeInclusive<u16>; 6] = [
    0..=0,
    4_318..=4_318,
    8_848..=8_848,
    9_848..=9_848,
    18_079..=18_079,
    18_081..=18_299,
];

pub(super) fn validate(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    let needs_sandbox = [
        ("spec.root_image", spec.root_image.is_some()),
        ("spec.mounts", !spec.mounts.is_empty()),
        ("spec.aliases", !spec.aliases.is_empty()),
    ];
    for (field, is_set) in needs_sandbox {
        errors.require(
            !is_set || !spec.sdk && spec.image.is_none(),
            field,
            "does not apply to a Pod, or to an application on the SDK",
        );
    }
    errors.require(
        spec.root_image.is_none() && spec.mounts.is_empty()
            || spec.release.is_some() && spec.paths.is_some(),
        "spec",
        "`root_image` and `mounts` need a release; use `dujiang app deploy`",
    );

    let is_directory = |path: &str| path == "/" || path.strip_prefix('/').is_some_and(is_inside);
    errors.require(
        spec.workdir
            .as_deref()
            .is_none_or(|path| spec.root_image.is_some() && is_directory(path)),
        "spec.workdir",
        "must be an absolute path within `root_image`",
    );

    validate_mounts(spec, errors);
    validate_names(spec, errors);
}

fn validate_mounts(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    let template = spec.template();
    errors.length("spec.mounts", spec.mounts.len(), 0..=PATHS_MAX);
    for (target, source) in spec.mounts.iter().take(PATHS_MAX) {
        let field = format!("spec.mounts[{target:?}]");
        if let Err(error) = mount_target(target, template.image_workdir()) {
            errors.add(&field, error.to_string());
        }
        errors.require(
            is_inside(source),
            &field,
            format!("{source:?} is not a relative path without `.` and `..`"),
        );
    }
}

fn validate_names(spec: &ApplicationSpec, errors: &mut FieldErrors) {
    errors.length("spec.ports", spec.ports.len(), 0..=PORTS_MAX);
    errors.require(
        spec.ports.is_empty() || !spec.sdk && spec.members.is_none(),
        "spec.ports",
        "does not apply to members, or to an application on the SDK",
    );
    for port in spec.ports.iter().take(PORTS_MAX) {
        errors.require(
            !SIDECAR_PORTS.iter().any(|range| range.contains(port)),
            "spec.ports",
            format!("{port} is reserved for the sidecar; let the program listen on another port"),
        );
    }

    errors.length("spec.aliases", spec.aliases.len(), 0..=ALIASES_MAX);
    for (alias, name) in spec.aliases.iter().take(ALIASES_MAX) {
        let field = format!("spec.aliases[{alias:?}]");
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        errors.require(
            (1..=253).contains(&alias.len()) && alias.bytes().all(is_allowed),
            &field,
            "must be a host name of letters, digits, `-`, `_` and `.`",
        );
        errors.require(
            name == "localhost"
                || spec.uses.contains_key(name)
                || spec.services.iter().any(|callee| callee.as_str() == name),
            &field,
            "must lead to `localhost`, or to a name in `services` or `uses`",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn refused(changes: Value) -> Vec<String> {
        let mut fields = json!({"command": "shop", "instances": 1, "routes": [], "paths": {}, "services": ["stock"],
            "release": {"name": "shop-1", "package_sha256": "a"}});
        let Value::Object(changes) = changes else {
            panic!("{changes}")
        };
        fields.as_object_mut().unwrap().extend(changes);

        let mut errors = FieldErrors::default();
        validate(&serde_json::from_value(fields).unwrap(), &mut errors);
        errors.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_mount_cannot_replace_what_root_reads_of_the_host() {
        for target in [
            "/etc/ld.so.preload",
            "/etc",
            "/usr/bin/setpriv",
            "/lib64",
            "/",
            "/usr/share/nginx",
            "/proc/self",
            "/etc/nginx/../ld.so.preload",
        ] {
            assert_eq!(
                refused(json!({"mounts": {target: "a"}})).len(),
                1,
                "{target}"
            );
        }
        for target in [
            "/etc/nginx/nginx.conf",
            "/usr/share/nginx/html/",
            "/srv/www",
            "config",
        ] {
            assert_eq!(
                refused(json!({"mounts": {target: "a"}})),
                [""; 0],
                "{target}"
            );
        }
    }

    #[test]
    fn a_mount_can_replace_any_file_of_an_image() {
        let with = |target: &str| refused(json!({"root_image": "shop", "mounts": {target: "a"}}));
        assert_eq!(with("/usr/share/shop/shop.conf"), [""; 0]);
        assert_eq!(with("/dev/null").len(), 1);
    }

    #[test]
    fn fields_that_lead_nowhere_are_refused() {
        for changes in [
            json!({"mounts": {"/srv": "../other"}}),
            json!({"aliases": {"db": "orders"}}),
            json!({"aliases": {"a\n10.0.0.1 b": "stock"}}),
            json!({"ports": [8848]}),
            json!({"workdir": "/srv"}),
            json!({"root_image": "shop", "workdir": "/srv/../.."}),
            json!({"root_image": "shop", "release": null}),
            json!({"root_image": "shop", "image": "shop"}),
        ] {
            assert_eq!(refused(changes.clone()).len(), 1, "{changes}");
        }
        let valid =
            json!({"aliases": {"my_stock": "stock", "nacos": "localhost"}, "ports": [80, 9999]});
        assert_eq!(refused(valid), [""; 0]);
    }
}
