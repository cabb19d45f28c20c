//! The row of an archive file, and the control totals of such rows.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::civil::Date;
use parquet::errors::ParquetError;
use parquet::file::reader::RowGroupReader;
use parquet::file::writer::SerializedRowGroupWriter;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::column;

/// Defines the row, with one Parquet column for each field.
macro_rules! columns {
    ($($(#[$doc:meta])* $name:ident: $type:ty,)*) => {
        /// An entry with its posting. The SQL type `archived_entry` has the same fields. Files are kept for decades, so
        /// a field never changes its name or its meaning.
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct ArchivedEntry {
            $($(#[$doc])* pub $name: $type,)*
        }

        pub(crate) fn schema() -> String {
            let columns = [$(column::declare::<$type>(stringify!($name))),*];
            format!("message entries {{ {} }}", columns.join(" "))
        }

        pub(crate) fn write_columns(
            group: &mut SerializedRowGroupWriter<'_, Vec<u8>>,
            rows: &[ArchivedEntry],
        ) -> Result<(), ParquetError> {
            $(column::write(group, rows, |row| &row.$name)?;)*
            Ok(())
        }

        pub(crate) fn read_columns(group: &dyn RowGroupReader, rows: &mut [ArchivedEntry]) -> Result<(), ParquetError> {
            $(column::read(group, stringify!($name), rows, |row| &mut row.$name)?;)*
            Ok(())
        }
    };
}

columns! {
    /// The number of a customer's account, or the name of an internal account.
    account: String,
    /// The business day on which the entry was booked.
    booking_day: Date,
    /// The entry's number in its unit.
    entry: i64,
    /// The amount in minor units; positive for a credit.
    amount_minor: i64,
    /// The ISO 4217 code of the currency.
    currency: String,
    /// The balance after the entry in a statement; null for an internal account.
    balance_minor: Option<i64>,
    /// The balance that the customer saw, if it differs because end of day was booking on the previous day.
    live_balance_minor: Option<i64>,
    /// The value date, if it is not the booking day.
    value_day: Option<Date>,
    /// An explicit general ledger key, as `member/branch/code`.
    gl: Option<String>,
    /// The general ledger key that follows from the account.
    default_gl: Option<String>,
    /// The internal account of the posting's only other entry, which has the opposite amount and no row.
    contra_account: Option<String>,
    /// The number of the contra entry minus `entry`.
    contra_offset: Option<i64>,
    /// The `gl` of the contra entry.
    contra_gl: Option<String>,
    /// The `default_gl` of the contra entry.
    contra_default_gl: Option<String>,
    /// The posting's ID.
    posting: Uuid,
    /// The posting's type, such as `transfer`.
    kind: String,
    /// When the posting was written.
    created_at: Timestamp,
    /// The account for which the posting was ordered, if it is not `account`.
    ordering_account: Option<String>,
    /// The payee's account.
    to_account: Option<String>,
    /// The posting's amount, if it is not the entry's absolute amount.
    posting_amount_minor: Option<i64>,
    /// The posting's description.
    text: String,
    /// The caller and the key of the request; null in the payee's row of a transfer.
    idempotency_key: Option<String>,
    /// The paying side's posting or payment.
    peer_posting: Option<Uuid>,
    /// The posting that this posting reverses.
    reverses: Option<Uuid>,
    /// The names, references and remittance information, as JSON.
    details: Option<String>,
    /// The other bank, party and references of an interbank payment, as JSON.
    interbank: Option<String>,
    /// Whether a split has copied the entry from another unit, whose archive has the entry too.
    is_inherited: bool,
}

impl ArchivedEntry {
    /// The account's balance after the entry, in the order of entry numbers; `None` for an internal account.
    pub fn balance_after(&self) -> Option<i64> {
        self.live_balance_minor.or(self.balance_minor)
    }

    /// The day from which the entry bears interest.
    pub fn value_date(&self) -> Date {
        self.value_day.unwrap_or(self.booking_day)
    }

    /// The account for which the posting was ordered.
    pub fn ordered_for(&self) -> &str {
        self.ordering_account.as_deref().unwrap_or(&self.account)
    }

    /// Returns this entry, followed by its contra entry as a row of its own if there is one.
    pub fn with_contra(mut self) -> impl Iterator<Item = Self> {
        let contra = self.contra_account.take().map(|account| Self {
            account,
            entry: self.entry + self.contra_offset.take().unwrap_or_default(),
            amount_minor: -self.amount_minor,
            balance_minor: None,
            live_balance_minor: None,
            gl: self.contra_gl.take(),
            default_gl: self.contra_default_gl.take(),
            ordering_account: Some(self.ordered_for().to_owned()),
            ..self.clone()
        });
        std::iter::once(self).chain(contra)
    }
}

/// The number and the sums of the entries in one currency.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Total {
    /// The number of entries, including contra entries.
    pub entries: u64,
    /// The sum of the debits, in minor units.
    pub debits_minor: u64,
    /// The sum of the credits, in minor units.
    pub credits_minor: u64,
}

/// The totals of a file, by currency code.
pub type ControlTotals = BTreeMap<String, Total>;

/// Counts and sums the entries of `rows`, including their contra entries.
pub fn control_totals(rows: &[ArchivedEntry]) -> ControlTotals {
    let mut totals = ControlTotals::new();
    for row in rows {
        let total = totals.entry(row.currency.clone()).or_default();
        let has_contra = row.contra_account.is_some();
        let minor = row.amount_minor.unsigned_abs();

        total.entries += 1 + u64::from(has_contra);
        if has_contra || row.amount_minor < 0 {
            total.debits_minor = total.debits_minor.saturating_add(minor);
        }
        if has_contra || row.amount_minor > 0 {
            total.credits_minor = total.credits_minor.saturating_add(minor);
        }
    }

    totals
}
