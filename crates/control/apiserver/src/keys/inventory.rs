//! The public state of the root keys, and which of them should be rotated.

use dujiang_control_core::Cluster;
use dujiang_control_core::keys::holders;
use dujiang_types::SignatureAlgorithm;
use dujiang_types::keys::{KeyList, KeyName, KeyView, RotateKeys, RotationReason};
use jiff::{SignedDuration, Timestamp};

use super::custody::KeyCustody;
use super::former_hosts::is_overdue;

/// How long before a CA expires its rotation is reported as due. One year leaves time to update the trust stores of
/// customers.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(365 * 24);
/// How the base64 of every Ed25519 `SubjectPublicKeyInfo` starts (RFC 8410, section 10.1).
const ED25519_MARKER: &str = "MCowBQYDK2VwAyEA";

pub(crate) fn list(cluster: &Cluster) -> KeyList {
    let cache = cluster.unguarded_snapshot();
    let rotation = cache
        .operations
        .values()
        .find(|operation| operation.spec.is::<RotateKeys>());

    KeyList {
        items: KeyName::ALL
            .map(|name| view(cluster, name, rotation.is_some()))
            .into(),
        holders: holders(cluster).into_keys().collect(),
        rotation: rotation.map(|operation| operation.name().to_owned()),
    }
}

fn view(cluster: &Cluster, name: KeyName, is_rotating: bool) -> KeyView {
    let keys = KeyCustody::of(cluster).keys.current();
    let trusted = keys.trusted(name);
    let authority = name
        .is_ca()
        .then(|| KeyCustody::of(cluster).keys.authority(name));
    let expires_at = authority.and_then(|ca| Timestamp::try_from(ca.not_after()).ok());
    let wants_ed25519 = cluster
        .unguarded_snapshot()
        .settings()
        .evidence
        .signature_algorithm
        == SignatureAlgorithm::Ed25519;

    let rotation_due = if trusted.iter().any(|version| version.exposed) || is_overdue(cluster, name)
    {
        Some(RotationReason::Exposed)
    } else if trusted.len() > 1 && !is_rotating {
        Some(RotationReason::Unfinished)
    } else if expires_at.is_some_and(|at| at.duration_since(cluster.now()) < EXPIRY_NOTICE) {
        Some(RotationReason::Expiring)
    } else if name == KeyName::Evidence
        && keys.active(name).public.contains(ED25519_MARKER) != wants_ed25519
    {
        Some(RotationReason::Algorithm)
    } else {
        None
    };

    KeyView {
        name,
        versions: keys.versions(name).to_vec(),
        stamp: keys.stamp(name),
        expires_at,
        rotation_due,
    }
}
