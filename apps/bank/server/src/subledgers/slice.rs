//! Bounds and progress of a slice: the accounts that one end-of-day transaction processes.

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::SliceId;
use dujiang_bank_domain::end_of_day::day::SliceExtent;

/// How far one slice has advanced. A slice is the batch of accounts that one transaction of end-of-day processing
/// handles.
pub(crate) struct SliceProgress {
    /// The number of accounts that this batch of end-of-day processing has handled.
    pub(crate) accounts: usize,
    /// Where the next slice continues: after a certain account, or nowhere because the range of accounts is finished.
    pub(crate) reached: SliceExtent,
}

impl SliceProgress {
    /// Derives a slice's progress from the rows that it read, sorted by account. If there are fewer than `max_rows`
    /// rows, the slice has reached the end of its range.
    pub(crate) fn of<T>(
        rows: &[T],
        max_rows: usize,
        account: impl Fn(&T) -> AccountNumber,
    ) -> Self {
        let reached = match rows.last() {
            Some(last) if rows.len() == max_rows => SliceExtent::Account(account(last)),
            _ => SliceExtent::End,
        };
        Self {
            accounts: rows.len(),
            reached,
        }
    }

    /// The last processed account, or `None` at the end of the range.
    pub(crate) fn through(&self) -> Option<AccountNumber> {
        match self.reached {
            SliceExtent::Account(account) => Some(account),
            SliceExtent::End => None,
        }
    }
}

/// A text that sorts before all account numbers. `AFTER_ALL` sorts after them.
pub(crate) const BEFORE_ALL: &str = "";
const AFTER_ALL: &str = "~";

/// The exclusive lower and the inclusive upper bound of a range of account numbers.
pub(crate) type Bounds = (String, String);

/// Returns the exclusive lower and the inclusive upper account number of an end-of-day slice, as text for SQL queries.
/// An open end becomes a text that sorts before or after all account numbers.
pub(crate) fn bounds(slice: SliceId) -> Bounds {
    let text = |number: Option<AccountNumber>, none: &str| {
        number.map_or(none.to_owned(), |number| number.to_string())
    };
    (
        text(slice.after, BEFORE_ALL),
        text(slice.through, AFTER_ALL),
    )
}

/// Returns bounds that match only the given account. The lower bound is the number without its check digit, and no
/// other valid number begins with these digits.
pub(crate) fn bounds_of(account: AccountNumber) -> Bounds {
    let name = account.to_string();
    (name[..name.len() - 1].to_owned(), name)
}
