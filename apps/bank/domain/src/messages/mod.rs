//! Parsing, validation and serialization of ISO 20022 payment messages.
//!
//! | message | module |
//! |---|---|
//! | `pain.001.001.09` and `.03` customer credit transfer initiation | [`pain001`] |
//! | `pacs.008.001.08` FI-to-FI customer credit transfer | [`pacs008`] |
//! | `pain.002.001.10`, `pacs.002.001.10` payment status report | [`status`] |
//! | `camt.053.001.08` bank-to-customer statement | [`camt053`] |
//!
//! The same [`schema`] validates inbound and outbound messages. A [`MessageError`] rejects only its
//! [`Scope`]: one transfer, one payment instruction, or the whole message. An element that asks for something that the bank
//! cannot do is rejected (`element.unsupported`), so no instruction is partially interpreted.

pub mod camt053;
pub mod common;
pub mod date_time;
pub mod error;
mod normalize;
pub mod pacs008;
pub mod pain001;
pub mod schema;
pub mod status;
mod totals;
mod value;
pub mod xml;

pub use date_time::IsoDateTime;
pub use error::{MessageError, MessageErrorCode, MessageErrors, Scope};

/// Maximum transfers per message. Senders must split larger files.
pub const TRANSFERS_MAX: usize = 10_000;

/// The range of dates for which the bank accepts payments in a message: execution dates from the current business day
/// up to a limit, and settlement dates up to the same limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DateWindow {
    /// Current business day; earlier execution dates are rejected.
    pub business_day: jiff::civil::Date,
    /// Maximum days a payment may be future-dated.
    pub days_ahead_max: i32,
}

impl DateWindow {
    /// The default limit on how far in the future a payment's execution date may be: 366 days, or one year.
    pub const DAYS_AHEAD: i32 = 366;

    /// Creates the range of accepted payment dates for `business_day`, with the default limit of [`Self::DAYS_AHEAD`]
    /// days into the future.
    pub fn on(business_day: jiff::civil::Date) -> Self {
        Self {
            business_day,
            days_ahead_max: Self::DAYS_AHEAD,
        }
    }

    /// Returns an error code and its detail if a payment's requested execution date is before the business day or too
    /// far ahead; `None` if the date is accepted.
    fn check_execution(self, day: jiff::civil::Date) -> Option<(MessageErrorCode, String)> {
        let ahead = (day - self.business_day).get_days();
        if ahead < 0 {
            Some((
                MessageErrorCode::DatePast,
                format!("{day} is before the business day {}", self.business_day),
            ))
        } else {
            self.check_settlement(day)
        }
    }

    /// Returns an error code and its detail if an interbank settlement date is too far ahead; `None` if the date is
    /// accepted. A date in the past is accepted.
    fn check_settlement(self, day: jiff::civil::Date) -> Option<(MessageErrorCode, String)> {
        let ahead = (day - self.business_day).get_days();
        let detail = || {
            format!(
                "{day} is {ahead} days ahead; the limit is {}",
                self.days_ahead_max
            )
        };

        (ahead > self.days_ahead_max).then(|| (MessageErrorCode::DateTooFar, detail()))
    }
}
