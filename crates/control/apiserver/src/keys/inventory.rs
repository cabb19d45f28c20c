//! The public state of the root keys, and which of them should be rotated.

use dujiang_types::SignatureAlgorithm;
use dujiang_types::keys::{KeyList, KeyName, KeyView, RotateKeys, RotationReason};
use jiff::{SignedDuration, Timestamp};

use super::distribution::holders;
use crate::state::App;

/// Leaves time to update the trust stores of customers.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(365 * 24);
/// How the base64 of every Ed25519 `SubjectPublicKeyInfo` starts (RFC 8410, section 10.1).
const ED25519_MARKER: &str = "MCowBQYDK2VwAyEA";

pub(crate) fn list(app: &App) -> KeyList {
    let cache = app.cache();
    let rotation = cache
        .operations
        .values()
        .find(|operation| operation.spec.is::<RotateKeys>());

    KeyList {
        items: KeyName::ALL
            .map(|name| view(app, name, rotation.is_some()))
            .into(),
        holders: holders(app).into_keys().collect(),
        rotation: rotation.map(|operation| operation.name().to_owned()),
    }
}

fn view(app: &App, name: KeyName, is_rotating: bool) -> KeyView {
    let keys = app.trust.keys.current();
    let trusted = keys.trusted(name);
    let authority = name.is_ca().then(|| app.trust.keys.authority(name));
    let expires_at = authority.and_then(|ca| Timestamp::try_from(ca.not_after()).ok());
    let wants_ed25519 =
        app.cache().settings().evidence.signature_algorithm == SignatureAlgorithm::Ed25519;

    let rotation_due = if trusted.iter().any(|version| version.exposed) {
        Some(RotationReason::Exposed)
    } else if trusted.len() > 1 && !is_rotating {
        Some(RotationReason::Unfinished)
    } else if expires_at.is_some_and(|at| at.duration_since(app.now()) < EXPIRY_NOTICE) {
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
