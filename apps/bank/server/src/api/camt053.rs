//! `camt.053` endpoint: an account statement for a closed business day.

use std::sync::Arc;

use axum::extract::{Path, State};
use dujiang_bank_domain::messages::camt053::{
    self, Balance, Details, Entry, Statement, Statements, TransactionCode,
};
use dujiang_bank_domain::messages::common::{Account, CodeChoice};
use dujiang_bank_domain::{AccountNumber, BankCode, Currency, Money};
use dujiang_sdk::{BoundStatement, Code, Failure, Rejection, Transaction, TransactionBody};
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::Json as SqlJson;
use uuid::Uuid;

use super::access::Access;
use super::state::ApiState;
use super::xml::Xml;
use crate::archive::history::archived_entries;
use crate::clearing::iso20022::{message_header, party};
use crate::common::errors::{account_not_found, internal_error};
use crate::common::input;
use crate::common::rows::currency_of;
use crate::ledger::details::PaymentDetails;
use crate::ledger::opening_balance::opening_balance;
use crate::ledger::posting::PostingKind;
use crate::operations::payments::status::reason;

/// Maximum entries per statement, to keep the message size acceptable to recipients.
const ENTRIES_MAX: i64 = 20_000;

const CLOSED: &str = "SELECT FROM closed_days WHERE day = $1";
const ACCOUNT: &str = "SELECT currency, opened_on, name FROM accounts JOIN customers USING (customer) WHERE account = $1";
/// Selects the entries of the account `$1` on the booking day `$2`, each with its payment, the payment's parties and
/// any exchange rates. For a return, the payment is the original payment that was returned.
const ENTRIES: &str = "
    SELECT entry, entries.amount_minor, entries.value_day, booked.posting, booked.kind, booked.reverses IS NOT NULL AS is_reversal,
        payment.text, payment_details(payment) AS details, payment.account, payment.to_account, payment.reason,
        booked.kind IN ('time_deposit', 'time_deposit_paid') AND EXISTS (SELECT FROM accounts
            WHERE account IN (payment.account, payment.to_account) AND split_part(product, '.', 1) = 'notice') AS at_notice,
        holder_name(payment.account) AS holder,
        coalesce(creditor, holder_name(payment.to_account)) AS creditor,
        creditor_account, debtor, debtor_account, coalesce(payments_out.end_to_end_id, payments_in.end_to_end_id) AS end_to_end_id,
        nullif(concat_ws(', ', '1 ' || payment.currency || ' = ' || bought_at || ' CNY',
            '1 ' || (SELECT currency FROM accounts WHERE account = payment.to_account AND sold_at IS NOT NULL)
                || ' = ' || sold_at || ' CNY'), '') AS rates
    FROM next_entries($1, $2, 0, $2, $3) AS entries JOIN postings AS booked USING (posting)
        JOIN postings AS payment
            ON payment.posting = CASE WHEN booked.kind IN ('transit_return', 'payment_return') THEN booked.reverses ELSE booked.posting END
        LEFT JOIN payments_out ON payments_out.posting = payment.posting LEFT JOIN payments_in ON payments_in.posting = payment.posting
        LEFT JOIN exchanges ON exchanges.posting = payment.posting
    ORDER BY entry";
/// Selects the same columns for the archived entries `$1` that have left the database. Reversals, returns, exchanges and
/// the postings of time deposits never leave.
const DELETED_ENTRIES: &str = "
    SELECT entry, amount_minor, coalesce(value_day, booking_day) AS value_day, posting, kind, false AS is_reversal,
        text, details::jsonb, ordering AS account, to_account, NULL AS reason, false AS at_notice,
        holder_name(ordering) AS holder,
        coalesce(creditor, holder_name(to_account)) AS creditor,
        creditor_account, debtor, debtor_account, end_to_end_id, NULL AS rates
    FROM archived_entries($1) AS archived, coalesce(ordering_account, account) AS ordering,
        jsonb_to_record(coalesce(interbank, '{}')::jsonb)
            AS parties (creditor text, creditor_account text, debtor text, debtor_account text, end_to_end_id text)
    WHERE NOT EXISTS (SELECT FROM postings WHERE posting = archived.posting OFFSET 0)";

struct GetStatement {
    account: AccountNumber,
    day: Date,
}

impl TransactionBody for GetStatement {
    type Output = Statement;
    async fn run(&self, tx: &Transaction) -> Result<Statement, Failure> {
        let number = self.account.to_string();
        let limit = ENTRIES_MAX + 1;
        let rows_max = usize::try_from(limit).unwrap_or_default();
        let archived =
            SqlJson(archived_entries(tx, &number, (self.day, 0), self.day, rows_max).await?);
        let calls = [
            BoundStatement::new(CLOSED, &[&self.day]),
            BoundStatement::new(ACCOUNT, &[&number]),
            BoundStatement::new(ENTRIES, &[&number, &self.day, &limit]),
            BoundStatement::new(DELETED_ENTRIES, &[&archived]),
        ];
        let [closed, account, mut entries, deleted] = tx.batch(&calls).await?;
        entries.extend(deleted);
        entries.sort_by_cached_key(|row| row.try_get::<_, i64>("entry").ok());

        let account = account
            .first()
            .ok_or_else(|| account_not_found(self.account))?;
        if closed.is_empty() || account.try_get::<_, Date>("opened_on")? > self.day {
            let detail = format!("{} is not a closed business day of the account", self.day);
            return Err(Failure::rejected(BankCode::DayRejected, detail));
        }
        if i64::try_from(entries.len()).unwrap_or(i64::MAX) > ENTRIES_MAX {
            let detail =
                format!("the day has more than {ENTRIES_MAX} entries; use the paginated statement");
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        let opening_minor = opening_balance(tx, self.account, self.day).await?;
        self.statement(account, opening_minor, &entries)
    }
}

impl GetStatement {
    fn statement(
        &self,
        account: &Row,
        opening_minor: i64,
        entries: &[Row],
    ) -> Result<Statement, Failure> {
        let currency = currency_of(account)?;
        let entries = entries.iter().map(|row| self.entry(row, currency));
        let entries = entries.collect::<Result<Vec<_>, Failure>>()?;

        let opening = Money::new(opening_minor, currency);
        let amounts = std::iter::once(opening).chain(entries.iter().map(|entry| entry.amount));
        let closing =
            Money::checked_sum(currency, amounts).map_err(|error| internal_error(&error))?;

        Ok(Statement {
            // Deterministic, so the same statement always has the same ID.
            id: format!("{}-{}", self.account, self.day.strftime("%Y%m%d")),
            sequence: None,
            created: None,
            period: None,
            account: Account {
                currency: Some(currency),
                ..Account::proprietary(self.account.to_string())
            },
            owner: Some(party(account.try_get("name")?)),
            servicer: None,
            opening: Balance {
                amount: opening,
                day: self.day,
            },
            closing: Balance {
                amount: closing,
                day: self.day,
            },
            entries,
        })
    }

    fn entry(&self, row: &Row, currency: Currency) -> Result<Entry, Failure> {
        let kind = PostingKind::parse(row.try_get("kind")?)?;
        let minor: i64 = row.try_get("amount_minor")?;
        let posting: Uuid = row.try_get("posting")?;
        Ok(Entry {
            reference: None,
            amount: Money::new(minor, currency),
            reversal: row.try_get("is_reversal")?,
            booked_on: self.day,
            value_on: row.try_get("value_day")?,
            // Without hyphens, to fit ISO 20022's 35 characters.
            servicer_reference: Some(posting.simple().to_string()),
            code: code(kind, minor > 0, row.try_get("at_notice")?),
            details: Some(details(row, kind)?),
            info: row.try_get("rates")?,
        })
    }
}

/// Builds the details of a `camt.053` statement entry from its database row: the payment's end-to-end ID, debtor,
/// creditor, remittance information and any return reason.
fn details(row: &Row, kind: PostingKind) -> Result<Details, Failure> {
    let stated = PaymentDetails::from_row(row)?;
    let text = |column| row.try_get::<_, Option<String>>(column);

    // The posting's own account is the payer's if it names a payee, and the payee's if the payer is elsewhere.
    let own = (text("holder")?, text("account")?);
    let to = text("to_account")?;
    let (debtor, creditor) = match stated.debtor_account.or(text("debtor_account")?) {
        Some(from) => ((stated.debtor.or(text("debtor")?), Some(from)), own),
        None if to.is_some() => (
            own,
            (
                text("creditor")?.or(stated.creditor),
                text("creditor_account")?.or(to),
            ),
        ),
        None => Default::default(),
    };

    let return_reason = match kind {
        PostingKind::PaymentReturn => text("reason")?,
        PostingKind::TransitReturn => text("reason")?.map(|code| reason(&code).to_owned()),
        _ => None,
    };
    Ok(Details {
        end_to_end_id: stated.end_to_end_id.or(text("end_to_end_id")?),
        debtor: debtor.0.as_deref().map(party),
        debtor_account: debtor.1.map(Account::proprietary),
        creditor: creditor.0.as_deref().map(party),
        creditor_account: creditor.1.map(Account::proprietary),
        remittance: stated.remittance,
        return_reason: return_reason.map(|code| {
            if code.len() <= 4 {
                CodeChoice::Code(code)
            } else {
                CodeChoice::Proprietary(code)
            }
        }),
        ..Details::default()
    })
}

/// Returns the ISO 20022 bank transaction code that classifies a statement entry, from the posting's kind and
/// direction. `at_notice` distinguishes a notice deposit from a fixed-term deposit.
fn code(kind: PostingKind, credit: bool, at_notice: bool) -> TransactionCode {
    let time_deposit = if at_notice { "NTDP" } else { "FTDP" };
    let (domain, family, subfamily) = match (kind, credit) {
        (PostingKind::Deposit, true) => ("PMNT", "CNTR", "CDPT"),
        (PostingKind::Withdrawal, false) => ("PMNT", "CNTR", "CWDL"),
        (PostingKind::Fee | PostingKind::Waiver, true) => ("ACMT", "MCOP", "CHRG"),
        (PostingKind::Fee, false) => ("ACMT", "MDOP", "CHRG"),
        (PostingKind::TimeDeposit, _) => ("LDAS", time_deposit, "DPST"),
        (PostingKind::TimeDepositPaid, _) => ("LDAS", time_deposit, "RPMT"),
        // A shortfall is credited first and collected when funds are available.
        (PostingKind::Shortfall, _) => ("ACMT", "MCOP", "ADJT"),
        (PostingKind::Collection, _) => ("ACMT", "MDOP", "ADJT"),
        (PostingKind::LoanDrawn, _) => ("LDAS", "FTLN", "DDWN"),
        (PostingKind::Repayment, _) => ("LDAS", "FTLN", "PPAY"),
        (PostingKind::Interest, true) => ("ACMT", "MCOP", "INTR"),
        (PostingKind::Interest, false) => ("ACMT", "MDOP", "INTR"),
        (PostingKind::InterestTax, _) => ("ACMT", "MDOP", "TAXE"),
        (PostingKind::Exchange, _) => ("FORX", "SPOT", "OTHR"),
        (PostingKind::PaymentOut, _) => ("PMNT", "ICDT", "DMCT"),
        (PostingKind::PaymentReturn | PostingKind::TransitReturn, _) => ("PMNT", "ICDT", "RRTN"),
        (PostingKind::PaymentIn, _) => ("PMNT", "RCDT", "DMCT"),
        (_, true) => ("PMNT", "RCDT", "BOOK"),
        (_, false) => ("PMNT", "ICDT", "BOOK"),
    };

    TransactionCode::new(domain, family, subfamily)
}

/// Returns a `camt.053.001.08` statement for a closed business day.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/camt.053/{day}", tag = "messages",
    operation_id = "get_camt053",
    params(
        ("account" = String, Path, description = "Account number"),
        ("day" = String, Path, description = "The business day, as 2026-11-23"),
    ),
    responses(
        (status = 200, description = "Opening balance, entries and closing balance", body = String, content_type = "application/xml"),
    ),
)]
pub(super) async fn get_statement(
    State(state): State<Arc<ApiState>>,
    access: Access,
    Path((account, day)): Path<(String, String)>,
) -> Result<Xml, Rejection> {
    let account = input::routed_account(&access, &account)?;
    let day = input::day(&day)?;
    let statement = Statement {
        servicer: state.identity.agent(),
        ..access.read(&GetStatement { account, day }).await?
    };
    let write = move || {
        let stamp = message_header();
        camt053::write(&Statements {
            message_id: stamp.message_id,
            created: stamp.created,
            statements: vec![statement],
        })
    };

    let written = state.xml.run(write).await?;
    Ok(Xml(written.map_err(|faults| {
        Failure::internal(format!("cannot write the statement: {faults}"))
    })?))
}
