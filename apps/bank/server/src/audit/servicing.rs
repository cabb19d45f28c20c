//! Extracts the records of write-offs, waivers and accounts that were set aside.

use dujiang_bank_auditor::input::{Servicing, SetAsidePeriod, WriteOffRecord};
use dujiang_sdk::Failure;
use tokio_postgres::Row;

pub(super) const LOANS: &str = "
    SELECT account, repaid_from, written_off_on, recovered_principal_minor, recovered_interest_minor, recovered_penalty_minor, is_recoverable
    FROM loan_agreements JOIN loan_state USING (account)";
pub(super) const PENALTY_WAIVERS: &str =
    "SELECT account, day, amount_minor FROM waivers WHERE charge = 'penalty'";
pub(super) const SET_ASIDE: &str = "SELECT account, since, caught_up_on FROM set_aside_accounts";

/// Builds the auditor's input on write-offs, waived penalty interest and accounts that end-of-day processing skipped,
/// from the rows of the queries [`LOANS`], [`PENALTY_WAIVERS`] and [`SET_ASIDE`].
pub(super) fn read(
    loans: &[Row],
    waivers: &[Row],
    set_aside: &[Row],
) -> Result<Servicing, Failure> {
    let mut servicing = Servicing::default();
    for row in loans {
        let account: String = row.try_get("account")?;
        if let Some(on) = row.try_get("written_off_on")? {
            // Recoveries are credited to impairment losses, interest income and penalty interest income.
            let recovered = [
                (
                    "670101".to_owned(),
                    row.try_get("recovered_principal_minor")?,
                ),
                (
                    "601101".to_owned(),
                    row.try_get("recovered_interest_minor")?,
                ),
                ("601102".to_owned(), row.try_get("recovered_penalty_minor")?),
            ];
            let record = WriteOffRecord {
                on,
                recovered,
                is_recoverable: row.try_get("is_recoverable")?,
            };
            servicing.write_offs.insert(account.clone(), record);
        }

        servicing
            .repayment_accounts
            .insert(account, row.try_get("repaid_from")?);
    }

    for row in waivers {
        let of_loan = servicing.penalty_waivers.entry(row.try_get("account")?);
        of_loan
            .or_default()
            .push((row.try_get("day")?, row.try_get("amount_minor")?));
    }

    for row in set_aside {
        let period = SetAsidePeriod {
            since: row.try_get("since")?,
            caught_up_on: row.try_get("caught_up_on")?,
        };
        servicing
            .set_aside
            .entry(row.try_get("account")?)
            .or_default()
            .push(period);
    }

    Ok(servicing)
}

/// Adds another unit's records of write-offs, waivers, repayment accounts and skipped accounts, so that units that are
/// related by splits can be audited as one ledger. The two units have no account in common.
pub(super) fn merge(servicing: &mut Servicing, other: Servicing) {
    servicing
        .repayment_accounts
        .extend(other.repayment_accounts);
    servicing.write_offs.extend(other.write_offs);
    servicing.penalty_waivers.extend(other.penalty_waivers);
    servicing.set_aside.extend(other.set_aside);
}
