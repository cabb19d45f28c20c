//! The other party of a payment, as a customer's list of entries shows that party.

use std::collections::HashMap;

use dujiang_bank_archive::ArchivedEntry;
use dujiang_bank_domain::parties::mask;
use dujiang_sdk::{Failure, Transaction};
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::types::Json as SqlJson;
use utoipa::ToSchema;
use uuid::Uuid;

/// Selects both parties of the payments `$1`. `$2` has the archived entries of those payments that have left the database.
const PARTIES: &str = "
    SELECT posting,
        coalesce(debtor_account, details ->> 'debtor_account', account) AS payer,
        coalesce(debtor, details ->> 'debtor', CASE kind WHEN 'transfer' THEN holder_name(account) END) AS payer_name,
        coalesce(creditor_account, to_account) AS payee,
        coalesce(creditor, holder_name(to_account), details ->> 'creditor') AS payee_name
    FROM (
        SELECT stored.* FROM unnest($1::uuid[]) AS page (id), LATERAL (
            SELECT posting, kind, account, to_account, payment_details(postings) AS details,
                creditor, creditor_account, debtor, debtor_account
            FROM postings LEFT JOIN payments_out USING (posting) LEFT JOIN payments_in USING (posting)
            WHERE posting = page.id OFFSET 0
        ) AS stored
        UNION ALL
        SELECT posting, kind, coalesce(ordering_account, account), to_account, details::jsonb,
            creditor, creditor_account, debtor, debtor_account
        FROM archived_entries($2) AS archived, jsonb_to_record(coalesce(interbank, '{}')::jsonb)
            AS parties (creditor text, creditor_account text, debtor text, debtor_account text)
        WHERE NOT EXISTS (SELECT FROM postings WHERE posting = archived.posting OFFSET 0)
    ) AS payments";

/// The payer of a credit, or the payee of a debit.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(super) struct Counterparty {
    /// The party's account number, at this bank or at another bank.
    account: String,
    /// The party's name, if this unit knows the name. A payee's name is masked, as in the confirmation of a payee.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
}

/// The parties of some payments, by posting.
pub(super) struct Parties(HashMap<Uuid, Row>);

impl Parties {
    pub(super) async fn read(
        tx: &Transaction,
        payments: &[Uuid],
        archived: &[ArchivedEntry],
    ) -> Result<Self, Failure> {
        let mut rows = HashMap::new();
        if !payments.is_empty() {
            for row in tx.query(PARTIES, &[&payments, &SqlJson(archived)]).await? {
                rows.insert(row.try_get("posting")?, row);
            }
        }
        Ok(Self(rows))
    }

    /// The other party of a payment that credits or debits the account `own`. `None` if no such party is recorded.
    pub(super) fn opposite(
        &self,
        own: &str,
        posting: Uuid,
        is_credit: bool,
    ) -> Result<Option<Counterparty>, Failure> {
        let Some(row) = self.0.get(&posting) else {
            return Ok(None);
        };

        let (account, name): (Option<String>, _) = if is_credit {
            (row.try_get("payer")?, row.try_get("payer_name")?)
        } else {
            // Otherwise a payment of one fen would reveal the holder of any account.
            let name: Option<&str> = row.try_get("payee_name")?;
            (row.try_get("payee")?, name.map(mask::name))
        };
        let account = account.filter(|account| account != own);
        Ok(account.map(|account| Counterparty { account, name }))
    }
}
