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

/// Accepted range of execution and settlement dates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DateWindow {
    /// Current business day; earlier execution dates are rejected.
    pub business_day: jiff::civil::Date,
    /// Maximum days a payment may be future-dated.
    pub days_ahead_max: i32,
}

impl DateWindow {
    /// Default future-dating limit: one year.
    pub const DAYS_AHEAD: i32 = 366;

    /// Creates the default window for a business day.
    pub fn on(business_day: jiff::civil::Date) -> Self {
        Self {
            business_day,
            days_ahead_max: Self::DAYS_AHEAD,
        }
    }

    /// Validates a requested execution date and returns the error, if any.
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

    /// Validates an interbank settlement date, which may be in the past.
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
