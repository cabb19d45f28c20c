//! The passwords of a unit's roles across rotations of the platform secret.
//!
//! A role has one password, and the passwords of all roles change in one transaction. A lagging standby, a copy or a
//! restored backup can have the passwords of any version of the secret, so the agent finds the version by trying to log
//! in.

use dujiang_pki::Keyring;
use dujiang_types::Secret;
use dujiang_types::versioned_secret::VersionedSecret;
use tokio_postgres::error::SqlState;

use crate::configuration::settings::Settings;
use crate::error::PostgresError;
use crate::sql::{Endpoint, Session};

impl Settings {
    /// The host's current keyring. If that keyring no longer covers the unit, because the replica has left the host,
    /// returns the keyring from the replica's start, so that the replica can still shut down.
    pub fn keyring(&self) -> Keyring {
        let current = self.secret.reloaded();
        if current.covers(&self.unit) {
            current
        } else {
            self.secret.clone()
        }
    }

    fn passwords(&self, role: &str) -> VersionedSecret {
        self.keyring().current_passwords(&self.unit, role)
    }

    /// A role's password under the given version of the platform secret. Uses the active version if `version` is `None`
    /// or unknown.
    pub(crate) fn password(&self, role: &str, version: Option<u32>) -> Secret {
        let passwords = self.passwords(role);
        let chosen = version.and_then(|number| passwords.get(number)).cloned();
        chosen.unwrap_or_else(|| passwords.active()).value
    }

    /// Opens a session as `role`. If the password under the active version of the platform secret is rejected, tries
    /// the other known versions. Returns the session, and the version whose password the server has accepted.
    pub(crate) async fn log_in(
        &self,
        endpoint: Endpoint<'_>,
        role: &str,
        database: &str,
    ) -> Result<(Session, u32), PostgresError> {
        let passwords = self.passwords(role);
        let mut password = passwords.active();
        let mut fallbacks = passwords.fallbacks().into_iter();

        loop {
            let result = Box::pin(endpoint.connect(role, &password.value.0, database)).await;
            match (result, fallbacks.next()) {
                (Err(error), Some(next))
                    if error.sqlstate() == Some(&SqlState::INVALID_PASSWORD) =>
                {
                    password = next;
                }
                (result, _) => return Ok((result?, password.number)),
            }
        }
    }
}
