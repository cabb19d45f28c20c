//! Database passwords and the key for messages between units.
//!
//! Control hosts derive them from the platform secret. Every other host receives only the passwords of its own replicas.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use dujiang_api::ownership::principal_id;
use dujiang_api::protocol::{HostKeys, Secret};
use dujiang_api::{AppId, ObjectMeta, UnitId};
use ring::hmac::{self, HMAC_SHA256, Key};

use crate::application_key::ApplicationKey;
use crate::spiffe::{
    AGENT_DATABASE_ROLE, DBA_DATABASE_ROLE, MAINTENANCE_DATABASE_ROLE, READ_ONLY_DATABASE_ROLE,
    REPLICATION_DATABASE_ROLE,
};

/// Messages need a separate key: otherwise the signature of the body `UNIT/ROLE` would be a database password.
const MESSAGE_KEY_LABEL: &[u8] = b"dujiang messages between units";

/// The passphrase of a unit's backups is derived like the password of this role, which does not exist.
const BACKUP_ROLE: &str = "dujiang_backup";

/// The name under which a role's password is derived and listed after `generation` rotations.
pub fn credential_name(role: &str, generation: u32) -> String {
    if generation == 0 {
        role.to_owned()
    } else {
        format!("{role}/{generation}")
    }
}

/// The source of passwords and message signatures. Its debug output is redacted.
#[derive(Clone)]
pub struct Keyring {
    passwords: Passwords,
    message_key: Vec<u8>,
}

#[derive(Clone)]
enum Passwords {
    /// Derived from the platform secret.
    Derived(Key),
    /// Listed in a host's keyring file.
    Listed(HostKeys, PathBuf),
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keyring")
    }
}

impl Keyring {
    /// Derives everything from the platform secret, ignoring surrounding whitespace.
    pub fn new(secret: &[u8]) -> Self {
        let key = Key::new(HMAC_SHA256, secret.trim_ascii());
        let message_key = hmac::sign(&key, MESSAGE_KEY_LABEL).as_ref().to_vec();
        Self {
            passwords: Passwords::Derived(key),
            message_key,
        }
    }

    /// Reads a file with either the platform secret or [`HostKeys`] as JSON. Fails if it is empty or malformed.
    pub fn read(path: &Path) -> io::Result<Self> {
        let invalid = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason);
        let bytes = fs::read(path)?;
        match bytes.trim_ascii().first() {
            None => Err(invalid("the secret file is empty")),
            Some(b'{') => {
                let keys: HostKeys = serde_json::from_slice(&bytes)?;
                let message_key = HEXLOWER.decode(keys.message_key.0.as_bytes());
                let message_key =
                    message_key.map_err(|_| invalid("the message key is not hexadecimal"))?;
                Ok(Self {
                    passwords: Passwords::Listed(keys, path.to_owned()),
                    message_key,
                })
            }
            Some(_) => Ok(Self::new(&bytes)),
        }
    }

    /// The current content of the keyring's file, or this keyring if that cannot be read.
    #[must_use]
    pub fn reloaded(&self) -> Self {
        match &self.passwords {
            Passwords::Listed(_, path) => Self::read(path).unwrap_or_else(|_| self.clone()),
            Passwords::Derived(_) => self.clone(),
        }
    }

    /// The content of a host's keyring; `None` for one that derives its keys.
    pub fn listed(&self) -> Option<&HostKeys> {
        match &self.passwords {
            Passwords::Listed(keys, _) => Some(keys),
            Passwords::Derived(_) => None,
        }
    }

    /// The generation of the listed password of a role; 0 if it was never rotated or is not listed.
    pub fn generation(&self, unit: &UnitId, role: &str) -> u32 {
        let Passwords::Listed(keys, _) = &self.passwords else {
            return 0;
        };

        let mut names = keys
            .passwords
            .get(unit)
            .into_iter()
            .flat_map(|roles| roles.keys());
        names
            .find_map(|name| name.strip_prefix(role)?.strip_prefix('/')?.parse().ok())
            .unwrap_or_default()
    }

    /// The password of a role in its listed generation.
    pub fn current_password(&self, unit: &UnitId, role: &str) -> String {
        self.password(unit, &credential_name(role, self.generation(unit, role)))
    }

    /// Whether it has all passwords of a unit, as a host with a replica needs.
    pub fn covers(&self, unit: &UnitId) -> bool {
        match &self.passwords {
            Passwords::Derived(_) => true,
            Passwords::Listed(keys, _) => keys
                .passwords
                .get(unit)
                .is_some_and(|passwords| passwords.contains_key(AGENT_DATABASE_ROLE)),
        }
    }

    /// The password of a role in a unit's database: HMAC-SHA-256 of `UNIT/ROLE` under the platform secret, in
    /// hexadecimal. Empty, which PostgreSQL never accepts, if the keyring lacks it. A shadow has those of its unit.
    pub fn password(&self, unit: &UnitId, role: &str) -> String {
        match &self.passwords {
            Passwords::Derived(key) => {
                let unit = principal_id(unit.as_str());
                HEXLOWER.encode(hmac::sign(key, format!("{unit}/{role}").as_bytes()).as_ref())
            }
            Passwords::Listed(keys, _) => {
                keys.passwords
                    .get(unit)
                    .and_then(|roles| roles.get(role))
                    .cloned()
                    .unwrap_or_default()
                    .0
            }
        }
    }

    /// The passphrase that encrypts a unit's backups. Empty if the keyring lacks it.
    pub fn backup_passphrase(&self, unit: &UnitId) -> String {
        self.password(unit, BACKUP_ROLE)
    }

    /// The key of the application with this UID, if a host's keyring lists it. See [`ApplicationKey::of`].
    pub fn application_key(&self, uid: &str) -> Option<ApplicationKey> {
        match &self.passwords {
            Passwords::Derived(_) => None,
            Passwords::Listed(keys, _) => {
                keys.application_keys.get(uid).cloned().map(ApplicationKey)
            }
        }
    }

    /// The key of a resource, which a control host derives and any other host looks up.
    pub fn key_of(&self, owner: &ObjectMeta) -> Option<ApplicationKey> {
        match &self.passwords {
            Passwords::Derived(key) => Some(ApplicationKey::under(key, owner)),
            Passwords::Listed(..) => self.application_key(&owner.uid),
        }
    }

    /// The subset for an instance: its application's passwords in these units, as far as the keyring has them.
    pub fn export_application<'a>(
        &self,
        application: &AppId,
        units: impl Iterator<Item = &'a UnitId>,
    ) -> HostKeys {
        let passwords = units.filter_map(|unit| {
            let name = credential_name(
                application.as_str(),
                self.generation(unit, application.as_str()),
            );
            let password =
                Some(self.password(unit, &name)).filter(|password| !password.is_empty())?;
            Some((unit.clone(), [(name, Secret(password))].into()))
        });
        HostKeys {
            passwords: passwords.collect(),
            ..HostKeys::default()
        }
    }

    /// The subset for a host with replicas of these units, each given with its application and password generation.
    pub fn export<'a>(
        &self,
        units: impl IntoIterator<Item = (&'a UnitId, &'a AppId, u32)>,
    ) -> HostKeys {
        let passwords = units.into_iter().map(|(unit, application, generation)| {
            let roles = [
                AGENT_DATABASE_ROLE,
                BACKUP_ROLE,
                READ_ONLY_DATABASE_ROLE,
                REPLICATION_DATABASE_ROLE,
                MAINTENANCE_DATABASE_ROLE,
                &credential_name(DBA_DATABASE_ROLE, generation),
                &credential_name(application.as_str(), generation),
            ];
            (
                unit.clone(),
                roles
                    .map(|role| (role.to_owned(), Secret(self.password(unit, role))))
                    .into(),
            )
        });
        HostKeys {
            passwords: passwords.collect(),
            ..HostKeys::default()
        }
    }

    /// The HMAC-SHA-256 signature of a message body, in hexadecimal.
    pub fn sign(&self, body: &[u8]) -> String {
        HEXLOWER.encode(hmac::sign(&Key::new(HMAC_SHA256, &self.message_key), body).as_ref())
    }

    /// Verifies a signature in constant time.
    pub fn verify(&self, body: &[u8], signature: &str) -> bool {
        let tag = HEXLOWER_PERMISSIVE.decode(signature.as_bytes());
        tag.is_ok_and(|tag| {
            hmac::verify(&Key::new(HMAC_SHA256, &self.message_key), body, &tag).is_ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_matches_openssl() {
        // printf unit-1/app | openssl dgst -sha256 -hmac key
        let expected = "98f4aa9aac022dc5cd9a0707a5c3f501db651ec29f35fa23610bc2805b239b08";
        assert_eq!(
            Keyring::new(b"key\n").password(&UnitId::new("unit-1").unwrap(), "app"),
            expected
        );
    }

    #[test]
    fn signature_is_bound_to_body_and_is_not_a_password() {
        let secret = Keyring::new(b"key");
        let signature = secret.sign(b"unit-1/app");
        assert!(secret.verify(b"unit-1/app", &signature));
        assert!(!secret.verify(b"unit-1/app2", &signature));
        assert_ne!(
            signature,
            secret.password(&UnitId::new("unit-1").unwrap(), "app")
        );

        for invalid in ["", "0", "zz", "é", &signature[2..]] {
            assert!(!secret.verify(b"unit-1/app", invalid), "{invalid}");
        }
    }

    #[test]
    fn host_keyring_has_only_its_own_units() {
        let master = Keyring::new(b"key");
        let app = AppId::new("app").unwrap();
        let [own, other] = ["unit-1", "unit-2"].map(|name| UnitId::new(name).unwrap());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keyring.json");
        fs::write(
            &path,
            serde_json::to_vec(&master.export([(&own, &app, 0)])).unwrap(),
        )
        .unwrap();

        let host = Keyring::read(&path).unwrap();
        assert_eq!(host.password(&own, "app"), master.password(&own, "app"));
        assert_eq!(host.password(&other, "app"), "");
        assert!(
            !master.verify(b"body", &host.sign(b"body")),
            "message keys belong to applications"
        );

        fs::write(
            &path,
            serde_json::to_vec(&master.export([(&other, &app, 2)])).unwrap(),
        )
        .unwrap();
        assert_eq!(
            host.reloaded().current_password(&other, "app"),
            master.password(&other, "app/2")
        );
        assert_eq!(
            host.reloaded().password(&other, "app"),
            "",
            "a rotation withdraws the old password"
        );
    }

    #[test]
    fn trims_file_and_rejects_empty_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        fs::write(&path, " key\n").unwrap();
        assert_eq!(
            Keyring::read(&path).unwrap().sign(b"x"),
            Keyring::new(b"key").sign(b"x")
        );

        fs::write(&path, "\n").unwrap();
        assert!(Keyring::read(&path).is_err());
    }
}
