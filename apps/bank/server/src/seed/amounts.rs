//! Sample balances, deposits, loans and payments.

use std::ops::Range;

use dujiang_bank_domain::{Currency, Money};

use super::customers::Customer;
use super::industries::{Reason, reason};
use super::random::{Distribution, draw, nth, one_of, sample};

const FEN_PER_YUAN: u64 = 100;

/// The distribution from which the balances of sample personal accounts are drawn. Each pair is a percentage of
/// accounts and a range in yuan.
const PERSONAL_BALANCES: &Distribution = &[
    (35, 300..3_000),
    (33, 3_000..15_000),
    (22, 15_000..60_000),
    (8, 60_000..250_000),
    (2, 250_000..1_500_000),
];
const COMPANY_BALANCES: &Distribution = &[
    (50, 100_000..400_000),
    (38, 400_000..2_000_000),
    (12, 2_000_000..20_000_000),
];
/// The distribution of the principal of time deposits, in thousands of yuan.
const SAVED: &Distribution = &[(50, 2..20), (38, 20..80), (12, 80..500)];
const MONTHS: [u16; 6] = [3, 6, 12, 24, 36, 60];
/// One in this many personal customers has a time deposit. `PER_BORROWER` is the same for loans.
const PER_SAVER: u64 = 8;
const PER_BORROWER: u64 = 200;
/// The distribution from which the principal of sample loans is drawn. Each pair is a percentage of loans and a range
/// in thousands of yuan.
const LENT: &Distribution = &[(70, 5..30), (30, 30..100)];

const BETWEEN_COMPANIES: Reason = reason("货款", 2_000..60_000, 1);
const BETWEEN_PERSONS: [Reason; 4] = [
    reason("房租", 300..1_500, 5_000),
    reason("礼金", 200..1_200, 10_000),
    reason("还款", 200..5_000, 10_000),
    reason("农机作业费", 150..1_500, 1_000),
];

/// A generated payment between two sample customers: its direction, its description and its amount in fen.
pub(super) struct Payment {
    /// True if the payment goes from the second customer to the first.
    pub(super) is_reversed: bool,
    pub(super) text: &'static str,
    pub(super) minor: i64,
}

impl Payment {
    /// Generates a payment whose purpose and amount suit the two sample customers, such as wages from a company to a
    /// person. The same `number` always gives the same payment.
    pub(super) fn between(one: Customer, other: Customer, number: u64) -> Self {
        let (is_back, reason) = match (one.trade(), other.trade()) {
            (None, None) => (false, one_of(number, "reason", &BETWEEN_PERSONS)),
            (Some(_), Some(_)) => (false, &BETWEEN_COMPANIES),
            (Some(company), None) => (false, &company.pays),
            (None, Some(company)) if draw(number, "side", 2) == 0 => (true, &company.pays),
            (None, Some(company)) => (false, &company.charges),
        };
        let Range { start, end } = reason.yuan;
        let fen = start * FEN_PER_YUAN + draw(number, "amount", (end - start) * FEN_PER_YUAN);

        Self {
            is_reversed: is_back,
            text: reason.text,
            minor: minor(fen.next_multiple_of(reason.fen)),
        }
    }
}

/// The principal in fen and the term in months of a sample time deposit or loan.
pub(super) struct Term {
    pub(super) minor: i64,
    pub(super) months: u16,
}

impl Customer {
    /// The initial balance, in fen, of the sample customer's current account with the index `account`. The first
    /// account also receives the principal of the customer's time deposit, so that it can fund that deposit.
    pub(super) fn opening_balance(self, account: u64) -> i64 {
        let over = if self.trade().is_some() {
            COMPANY_BALANCES
        } else {
            PERSONAL_BALANCES
        };
        let number = nth(self.number, account);
        let own =
            sample(number, "balance", over) * FEN_PER_YUAN + draw(number, "fen", FEN_PER_YUAN);
        let aside = if account == 0 {
            self.saving().map_or(0, |saving| saving.minor)
        } else {
            0
        };

        minor(own) + aside
    }

    /// The principal and term of the time deposit to generate for this sample customer; `None` if the customer gets no
    /// time deposit.
    pub(super) fn saving(self) -> Option<Term> {
        self.term("saving", PER_SAVER, SAVED, &MONTHS)
    }

    /// The principal and term of the loan to generate for this sample customer; `None` if the customer gets no loan.
    pub(super) fn loan(self) -> Option<Term> {
        self.term("loan", PER_BORROWER, LENT, &[12, 24, 36])
    }

    fn term(
        self,
        purpose: &str,
        one_in: u64,
        thousands: &Distribution,
        months: &[u16],
    ) -> Option<Term> {
        let has = self.trade().is_none() && draw(self.number, purpose, one_in) == 0;
        has.then(|| Term {
            minor: minor(sample(self.number, "thousands", thousands) * 1_000 * FEN_PER_YUAN),
            months: *one_of(self.number, "months", months),
        })
    }
}

fn minor(fen: u64) -> i64 {
    i64::try_from(fen).unwrap_or(i64::MAX)
}

pub(super) fn yuan(minor: i64) -> Money {
    Money::new(minor, Currency::CNY)
}
