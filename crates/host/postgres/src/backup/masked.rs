//! The temporary, unmasked database from which a masked copy is made.
//!
//! The unmasked database is in the directory of its masked copy, and so is its log. No listing shows that database, no
//! command can name it, and its passwords are random. It is removed before the masked copy counts as complete.

use dujiang_database::masking::Masking;
use dujiang_pki::Keyring;
use tokio::sync::RwLock;
use tokio::time::sleep;
use uuid::Uuid;

use super::copies::{CopyServer, UNMASKED, copies_dir, copy_settings, delete_copy};
use super::writable::RENEWAL_INTERVAL;
use crate::configuration::settings::Settings;
use crate::error::PostgresError;
use crate::masking::MaskedTransfer;

/// Held for reading while this process uses an unmasked database.
static IN_USE: RwLock<()> = RwLock::const_new(());

impl CopyServer {
    /// Fills this new copy with masked data, leaves it stopped, and returns its timeline. `recover` must restore the
    /// unmasked data into the server that it is given, and return that server.
    pub(super) async fn fill_masked<F>(
        &self,
        masking: &Masking,
        recover: impl FnOnce(Self) -> F,
    ) -> Result<u32, PostgresError>
    where
        F: Future<Output = Result<Self, PostgresError>>,
    {
        let key = masking.key.as_ref().ok_or_else(|| {
            PostgresError::Missing(
                "the masking key has been retired; request the restore again".to_owned(),
            )
        })?;
        let private = Settings {
            secret: Keyring::new(Uuid::new_v4().to_string().as_bytes()),
            ..self.replica.settings.clone()
        };

        let _in_use = IN_USE.read().await;
        let original = Box::pin(recover(Self::new(&private, UNMASKED).await?)).await?;
        Box::pin(self.replica.init()).await?;
        Box::pin(original.start_standalone()).await?;
        Box::pin(self.start_standalone()).await?;

        let transfer = MaskedTransfer {
            original: &original.replica,
            masked: &self.replica,
        };
        let renew = async {
            loop {
                original.renew().await?;
                self.renew().await?;
                sleep(RENEWAL_INTERVAL).await;
            }
        };
        tokio::select! {
            outcome = Box::pin(transfer.run(&masking.policy, key)) => outcome,
            expired = renew => expired,
        }?;

        self.stop().await?;
        original.replica.stop_now().await?;
        delete_copy(&private, UNMASKED).await?;
        Ok(self.replica.control_data().await?.timeline())
    }
}

/// Removes the unmasked databases that interrupted restores have left beside a replica. Does nothing while a masked
/// restore runs on this host.
pub async fn remove_unmasked_data(owner: &Settings) -> Result<(), PostgresError> {
    let Ok(mut entries) = tokio::fs::read_dir(copies_dir(owner)).await else {
        return Ok(());
    };

    while let Ok(Some(entry)) = entries.next_entry().await {
        if let Ok(copy) = copy_settings(owner, &entry.file_name().to_string_lossy())
            && copies_dir(&copy).join(UNMASKED).exists()
            && let Ok(_unused) = IN_USE.try_write()
        {
            delete_copy(&copy, UNMASKED).await?;
        }
    }

    Ok(())
}
