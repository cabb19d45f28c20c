//! Tests of the conditions that keep a patched host out of service.

use serde_json::{Map, Value, json};

use super::*;

/// The status of a data center with the hosts `a` and `b`. Each instance is a name, and whether the instance is ready.
fn status(instances: &[(&str, bool)]) -> Status {
    let report = |is_ready: bool| json!({"address": "10.1.0.1:80", "ready": is_ready, "starts": 1, "note": ""});
    let instances: Map<String, Value> = instances
        .iter()
        .map(|(name, is_ready)| ((*name).to_owned(), report(*is_ready)))
        .collect();
    let host = json!({"dc": "chengdu-1", "phase": "active", "reporting": true});

    serde_json::from_value(json!({
        "at": "2027-01-01T00:00:00Z", "leader": "a", "revision": 1, "routing": 1,
        "units": {}, "gateways": {}, "operations": [],
        "hosts": {"a": host, "b": host},
        "agents": {"chengdu-1": {"reporting": true, "instances": instances}},
    }))
    .unwrap()
}

#[test]
fn only_an_instance_that_the_patch_has_broken_counts() {
    let host = "a".parse().unwrap();
    let before = status(&[("site@a", true), ("broken@a", false), ("site@b", true)]);

    for (case, instances, expected) in [
        ("unchanged", &[("site@a", true)][..], None),
        ("moved away", &[("site@b", true)], None),
        ("broken before", &[("broken@a", false)], None),
        ("on another host", &[("site@b", false)], None),
        (
            "broken by the patch",
            &[("site@a", false)],
            Some("the instance site@a is not ready"),
        ),
    ] {
        let found = broken_instance(&before, &status(instances), &host);
        assert_eq!(found.as_deref(), expected, "{case}");
    }
}

#[test]
fn standby_must_stream_and_replay() {
    assert_eq!(replica_problem(None), Some("does not report"));

    for (is_streaming, mode, lag_ms, expected) in [
        (true, "running", 900, None),
        (false, "running", 0, Some("does not stream")),
        (true, "running", 15_000, Some("lags in its replay")),
        (true, "delayed", 15_000, None),
    ] {
        let report = serde_json::from_value(json!({
            "revision": 1, "promised_ms": 0, "note": "", "data": {"name": "present"},
            "state": {"name": "following", "from": "chengdu-2", "epoch": 1, "streaming": is_streaming},
            "health": {"replay": {"mode": mode, "lag_bytes": 1, "lag_ms": lag_ms}},
        }))
        .unwrap();

        let problem = replica_problem(Some(&report));
        assert_eq!(problem, expected, "{mode} with a lag of {lag_ms} ms");
    }
}
