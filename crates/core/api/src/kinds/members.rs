//! Validation of an application's members, and of the services that an application uses.

use std::collections::BTreeSet;

use dujiang_types::FieldErrors;
use dujiang_types::ids::check_name;
use dujiang_types::scope::is_name;

use crate::application::Application;
use crate::application::member_set::MemberSetSpec;

/// The smallest volume of a member, in MiB.
const VOLUME_MIB_MIN: u64 = 32;
/// The largest volume of a member, in MiB: 4 TiB.
const VOLUME_MIB_MAX: u64 = 4 << 20;
const PORTS_MAX: usize = 16;
const BINDINGS_MAX: usize = 32;
const BINDING_BYTES_MAX: usize = 512;
/// What may follow `$(` in a binding.
const BINDING_VALUES: [&str; 4] = ["HOST)", "USER)", "PASSWORD)", "NAME)"];
const USES_MAX: usize = 16;
/// The lowest port on which a process without privileges can listen.
const PORT_MIN: u64 = 1_024;

/// Validates the part of an application or a service class that describes members, which is at the path `field`.
pub(super) fn validate_member_set(field: &str, members: &MemberSetSpec, errors: &mut FieldErrors) {
    errors.range(
        &format!("{field}.volume_mib"),
        members.volume_mib,
        VOLUME_MIB_MIN..=VOLUME_MIB_MAX,
    );

    errors.length(
        &format!("{field}.ports"),
        members.ports.len(),
        1..=PORTS_MAX,
    );
    let mut numbers = BTreeSet::new();
    for (name, port) in members.ports.iter().take(PORTS_MAX) {
        let field = format!("{field}.ports.{name}");
        errors.check(&field, check_name(name));
        errors.range(&field, port.port, PORT_MIN..=u16::MAX.into());
        errors.require(
            numbers.insert(port.port),
            &field,
            "another port has the same number",
        );
    }

    let scripts = &members.scripts;
    errors.require(
        !scripts.status.is_empty(),
        &format!("{field}.scripts.status"),
        "is required, because only this script can tell whether a member is ready",
    );
    errors.require(
        scripts.backup.is_empty() == scripts.verify.is_empty()
            && scripts.backup.is_empty() == scripts.restore.is_empty(),
        &format!("{field}.scripts"),
        "must have all or none of `backup`, `verify` and `restore`",
    );
    errors.require(
        scripts.rewind.is_empty() || !scripts.backup.is_empty(),
        &format!("{field}.scripts.rewind"),
        "needs the scripts for backups",
    );

    let field = format!("{field}.bindings");
    errors.length(&field, members.bindings.len(), 0..=BINDINGS_MAX);
    for (name, value) in members.bindings.iter().take(BINDINGS_MAX) {
        let is_allowed = |byte: u8| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_');
        errors.require(
            !name.is_empty()
                && name.bytes().all(is_allowed)
                && name.len() + value.len() <= BINDING_BYTES_MAX
                && !value.contains('\0'),
            &format!("{field}.{name}"),
            "needs a name of A-Z, 0-9 and '_', and at most 512 bytes without NUL",
        );

        let mut references = value.split("$(").skip(1);
        errors.require(
            references.all(|rest| BINDING_VALUES.iter().any(|known| rest.starts_with(known))),
            &format!("{field}.{name}"),
            "can refer only to $(HOST), $(USER), $(PASSWORD) and $(NAME)",
        );
    }
}

pub(super) fn validate(new: &Application, old: Option<&Application>, errors: &mut FieldErrors) {
    let spec = &new.spec;
    validate_uses(new, errors);

    // A placeholder has never run, so no volume or instance exists that the change could strand.
    let old = old.map(|old| &old.spec).filter(|old| !old.is_placeholder());
    errors.require(
        old.is_none_or(|old| old.members.is_some() == spec.members.is_some()),
        "spec.members",
        "cannot be added to or removed from an existing application; use another name",
    );
    let Some(members) = &spec.members else { return };

    validate_member_set("spec.members", members, errors);
    errors.require(
        matches!(spec.data_centers.len(), 1 | 3),
        "spec.data_centers",
        "members need one or three data centers, because two cannot form a majority after a loss",
    );

    let Some((old, old_members)) = old.and_then(|old| Some((old, old.members.as_ref()?))) else {
        return;
    };
    errors.require(
        old.data_centers == spec.data_centers,
        "spec.data_centers",
        "cannot change, because each member keeps its data center",
    );
    errors.require(
        old.image.is_some() == spec.image.is_some(),
        "spec.image",
        "cannot be added or removed, because members cannot take their volumes to another runtime",
    );
    errors.require(
        old_members.volume_mib <= members.volume_mib,
        "spec.members.volume_mib",
        "cannot be lowered, because the file system cannot shrink",
    );
}

fn validate_uses(application: &Application, errors: &mut FieldErrors) {
    let uses = &application.spec.uses;
    errors.length("spec.uses", uses.len(), 0..=USES_MAX);
    errors.require(
        uses.is_empty() || application.spec.workload().has_bindings(),
        "spec.uses",
        "does not apply to an application on the SDK",
    );

    for name in uses.keys().take(USES_MAX) {
        errors.require(
            check_name(name).is_ok() && is_name(name) && name != application.name(),
            &format!("spec.uses.{name}"),
            "must be the name of another service in this environment",
        );
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::application::ApplicationSpec;
    use crate::application::instances::ApplicationStatus;
    use crate::kinds::workload;

    fn members(volume_mib: u32) -> Value {
        json!({"volume_mib": volume_mib, "ports": {"client": {"port": 4222}}, "scripts": {"status": ["true"]}})
    }

    fn application(changes: &Value) -> Application {
        let mut spec = json!({"command": "x", "instances": 1, "routes": [],
            "data_centers": ["a", "b", "c"], "members": members(64)});
        spec.as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());

        let spec = serde_json::from_value::<ApplicationSpec>(spec).unwrap();
        Application::new("queue", spec, ApplicationStatus::default())
    }

    #[test]
    fn refuses_changes_that_would_strand_a_volume() {
        let old = application(&json!({}));

        for (changes, refused) in [
            (json!({"members": members(128)}), None),
            (json!({"uses": {"orders": "mariadb"}}), None),
            (json!({"uses": {"queue": null}}), Some("spec.uses.queue")),
            (json!({"members": null}), Some("spec.members")),
            (json!({"instances": 2}), Some("spec.instances")),
            (json!({"image": "queue:1"}), Some("spec.image")),
            (json!({"data_centers": ["a"]}), Some("spec.data_centers")),
            (
                json!({"members": members(32)}),
                Some("spec.members.volume_mib"),
            ),
        ] {
            let mut errors = FieldErrors::default();
            let new = application(&changes);
            workload::validate(&new.spec, Some(&old.spec), &mut errors);
            validate(&new, Some(&old), &mut errors);

            let fields: Vec<&str> = errors.0.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(fields, Vec::from_iter(refused), "{changes}");
        }
    }
}
