//! Schedules and retention of disk backups, and the rule that only one copy of a machine runs.

use dujiang_iaas::backups::{Disk, failure, is_in_use, is_obsolete, needs_verification, next_lock};
use dujiang_iaas::retention::undelete;
use jiff::SignedDuration;
use serde_json::{Value, json};

use crate::fixture::{Cloud, id, machine};

const WEB: &str = "emei/web/dev/web";
const COPY: &str = "emei/web/dev/copy";
const MONDAY: &str = "emei/web/dev/monday";

fn web(cloud: &Cloud) -> Disk<'_> {
    Disk::of_machine(&cloud.inventory.machines[&id(WEB)])
}

fn restored(power: &str) -> Value {
    json!({"flavor": "large", "restore_from": "monday", "power": power})
}

fn complete(cloud: &mut Cloud, backup: &str) {
    let now = cloud.now;
    cloud.edit("DiskBackup", backup, |backup| {
        backup.status["content"] =
            json!({"attempt": "a", "bytes": 1, "chunks": 1, "key_version": 1});
        backup.status["backed_up_at"] = json!(now);
    });
}

fn with_backup() -> Cloud {
    let mut cloud = Cloud::new();
    let mut spec = machine("large");
    spec["backup"] = json!({"interval_hours": 1, "retention": 2});
    cloud.put("Machine", WEB, spec);
    cloud.provision("Machine", WEB);

    cloud.put("DiskBackup", MONDAY, json!({"machine": "web"}));
    cloud.assert_rejects("Machine", COPY, restored("stopped"), "is not available");
    complete(&mut cloud, MONDAY);
    cloud
}

#[test]
fn failed_or_late_backup_is_a_fault_until_a_newer_one_succeeds() {
    let mut cloud = with_backup();
    let faults = |cloud: &Cloud| {
        let all: Vec<_> = cloud
            .inventory
            .disk_backups
            .values()
            .map(AsRef::as_ref)
            .collect();
        (
            failure(&all).map(str::to_owned),
            web(cloud).is_overdue(&all, cloud.now),
        )
    };
    let begin = |cloud: &mut Cloud, uid: &str, state: &str| {
        cloud.now += SignedDuration::from_mins(1);
        let backup = web(cloud).scheduled_backup(uid.to_owned(), cloud.now);
        let mut document = backup.to_document();
        document.status["state"] = json!(state);
        document.status["conditions"][0]["reason"] = json!("the disk is full");
        cloud.store(document);
        backup.path()
    };

    cloud.now += SignedDuration::from_hours(2);
    begin(&mut cloud, "u1", "pending");
    assert_eq!(faults(&cloud), (None, false));
    cloud.now += SignedDuration::from_hours(1);
    assert_eq!(faults(&cloud), (None, true));

    for (uid, state) in [("u2", "failed"), ("u3", "pending"), ("u4", "unknown")] {
        begin(&mut cloud, uid, state);
        assert_eq!(faults(&cloud), (Some("the disk is full".to_owned()), true));
    }

    let newest = begin(&mut cloud, "u5", "available");
    complete(&mut cloud, &newest);
    assert_eq!(faults(&cloud), (None, false));
}

#[test]
fn only_usable_backups_replace_older_ones() {
    let mut cloud = with_backup();
    let is_due =
        |cloud: &Cloud, key_version| web(cloud).is_due(&cloud.inventory, key_version, cloud.now);
    let has_expired = |cloud: &Cloud, path: &str| {
        is_obsolete(&cloud.inventory, &cloud.inventory.disk_backups[&id(path)])
    };

    let mut paths = Vec::new();
    for number in 0..3 {
        assert!(is_due(&cloud, 1));
        let backup = web(&cloud).scheduled_backup(format!("u{number}"), cloud.now);
        cloud.store(backup.to_document());
        paths.push(backup.path());

        cloud.now += SignedDuration::from_hours(5);
        assert!(!is_due(&cloud, 1) && !has_expired(&cloud, &paths[0]));
        complete(&mut cloud, &backup.path());
        assert!(!is_due(&cloud, 1) && is_due(&cloud, 2));
        cloud.now += SignedDuration::from_hours(1);
    }
    assert!(has_expired(&cloud, &paths[0]) && !has_expired(&cloud, &paths[1]));

    cloud.edit("DiskBackup", &paths[2], |backup| {
        backup.status["content"]["damaged_object"] = json!(1);
    });
    assert!(!has_expired(&cloud, &paths[0]));
    assert_eq!(
        web(&cloud).backed_up_at(&cloud.inventory),
        Some(cloud.now - SignedDuration::from_hours(7))
    );

    // A new machine with the same name inherits nothing.
    cloud.purge("Machine", WEB);
    cloud.put("Machine", WEB, machine("small"));
    assert_eq!(web(&cloud).backed_up_at(&cloud.inventory), None);
    assert!(has_expired(&cloud, &paths[1]) && !has_expired(&cloud, MONDAY));
}

#[test]
fn backup_stays_locked_while_it_is_kept() {
    let mut cloud = with_backup();
    let lock = |cloud: &Cloud, path: &str| {
        let backup = &cloud.inventory.disk_backups[&id(path)];
        let until = next_lock(&cloud.inventory, backup, cloud.now);
        until.map(|until| until.duration_since(cloud.now).as_hours())
    };
    let backup = web(&cloud).scheduled_backup("u".to_owned(), cloud.now);
    let scheduled = backup.path();
    cloud.store(backup.to_document());
    complete(&mut cloud, &scheduled);

    for (path, period, margin) in [(MONDAY, 14 * 24, 7 * 24), (scheduled.as_str(), 6, 2)] {
        assert_eq!(lock(&cloud, path), Some(period));
        for (left, expected) in [(margin + 1, None), (margin, Some(period))] {
            let until = cloud.now + SignedDuration::from_hours(left);
            cloud.edit("DiskBackup", path, |backup| {
                backup.status["content"]["locked_until"] = json!(until);
            });
            assert_eq!(lock(&cloud, path), expected);
        }
    }

    cloud.purge("Machine", WEB);
    assert_eq!(lock(&cloud, &scheduled), None);
    assert!(lock(&cloud, MONDAY).is_some());
}

#[test]
fn backup_is_read_back_at_first_and_then_weekly() {
    let cloud = with_backup();
    let backup = &cloud.inventory.disk_backups[&id(MONDAY)];
    let mut content = backup.status.content.clone().unwrap();
    assert!(needs_verification(&content, cloud.now));

    content.verified_at = Some(cloud.now);
    for (days, is_due) in [(6, false), (7, true)] {
        let now = cloud.now + SignedDuration::from_hours(days * 24);
        assert_eq!(needs_verification(&content, now), is_due);
    }
}

#[test]
fn restores_only_into_a_fitting_disk_of_the_same_environment() {
    let mut cloud = with_backup();
    let small = json!({"flavor": "small", "restore_from": id(MONDAY)});
    cloud.assert_rejects("Machine", COPY, small.clone(), "needs a disk of 4 GiB");
    cloud.assert_rejects("Machine", "leshan/web/dev/a", small, "must be in the scope");
    cloud.assert_rejects(
        "DiskBackup",
        "leshan/web/dev/a",
        json!({"machine": id(WEB)}),
        "must be in the scope",
    );
    cloud.assert_rejects(
        "Volume",
        COPY,
        json!({"size_gib": 4, "restore_from": "monday"}),
        "another type",
    );

    let backup = cloud.inventory.disk_backups[&id(MONDAY)].clone();
    cloud.put("Machine", COPY, restored("stopped"));
    assert!(is_in_use(&cloud.inventory, &backup));
    cloud.provision("Machine", COPY);
    assert!(!is_in_use(&cloud.inventory, &backup));
}

#[test]
fn only_one_copy_of_a_machine_may_run() {
    let mut cloud = with_backup();
    cloud.assert_rejects("Machine", COPY, restored("running"), "stop it first");
    cloud.put("Machine", COPY, restored("stopped"));

    cloud.mark_deleted("Machine", WEB);
    cloud.assert_rejects("Machine", COPY, restored("running"), "wait until");
    cloud.edit("Machine", WEB, |machine| {
        machine.status["state"] = json!("unknown");
    });
    cloud.assert_rejects("Machine", COPY, restored("running"), "pool fence");

    cloud.edit("Machine", WEB, |machine| {
        machine.status["confirmed_stopped"] = json!(true);
    });
    let undeleted =
        |cloud: &Cloud| undelete(&cloud.inventory, "machines", &id(WEB), cloud.now).unwrap();
    let mut alternative = cloud.clone();
    alternative.store(undeleted(&cloud));
    alternative.assert_rejects("Machine", COPY, restored("running"), "web is another copy");

    cloud.put("Machine", COPY, restored("running"));
    cloud.store(undeleted(&cloud));
    assert_eq!(cloud.document("Machine", WEB).spec["power"], "stopped");
    cloud.assert_rejects("Machine", WEB, machine("large"), "copy is another copy");
}
