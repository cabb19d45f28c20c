//! The statements with which an optimistic batch proves that it has decided from current rows; see
//! `functions/optimism.sql`.

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::BoundStatement;

use crate::ledger::account::LockedAccount;
use crate::ledger::locking::LockedAccounts;

const EXPECT_VERSIONS: &str = "SELECT expect_versions($1, $2::text::xid[], $3)";
/// A recorded rejection changes no account, so no version shows that another instance has answered a key meanwhile.
const REQUIRE_UNANSWERED: &str = "
    SELECT require_unchanged(NOT EXISTS (
        SELECT FROM dujiang_idempotency WHERE key = ANY(ARRAY(SELECT unnest($1::text[])))))";

pub(super) struct Verification {
    /// The accounts without inline entries, and their versions.
    names: Vec<String>,
    versions: String,
    inline_versions: String,
    /// The idempotency keys that were unused when the batch read them.
    fresh_keys: Vec<String>,
}

impl Verification {
    /// `inline` has the accounts that get inline entries, in ascending order. Returns `None` if no decision depends on
    /// an account's row.
    pub(super) fn of(
        accounts: &LockedAccounts,
        inline: &[AccountNumber],
        fresh_keys: Vec<String>,
    ) -> Option<Self> {
        // No command on a fenced account was decided.
        let mut used: Vec<&LockedAccount> = accounts
            .iter()
            .filter(|account| !account.is_fenced)
            .collect();
        if used.is_empty() {
            return None;
        }

        used.sort_unstable_by_key(|account| account.number);
        let (with_inline, others): (Vec<_>, Vec<_>) = used
            .into_iter()
            .partition(|account| inline.binary_search(&account.number).is_ok());
        Some(Self {
            names: others.iter().map(|account| account.number.into()).collect(),
            versions: version_array(&others),
            inline_versions: version_array(&with_inline),
            fresh_keys,
        })
    }

    /// The statement that must precede all writes.
    pub(super) fn before(&self) -> BoundStatement<'_> {
        BoundStatement::new(
            EXPECT_VERSIONS,
            &[&self.names, &self.versions, &self.inline_versions],
        )
    }

    /// The statement that must follow the inline entries, after which all accounts are locked.
    pub(super) fn after(&self) -> Option<BoundStatement<'_>> {
        (!self.fresh_keys.is_empty())
            .then(|| BoundStatement::new(REQUIRE_UNANSWERED, &[&self.fresh_keys]))
    }
}

/// The accounts' versions as the text of an SQL array.
fn version_array(accounts: &[&LockedAccount]) -> String {
    let versions: Vec<String> = accounts
        .iter()
        .map(|account| account.version.to_string())
        .collect();
    format!("{{{}}}", versions.join(","))
}
