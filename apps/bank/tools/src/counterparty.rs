//! Model of the counterparty bank of `dujiang-bank --clearing simulated`, where the payee's account number
//! determines a payment's outcome. Independent of the simulator's code.

/// An unassigned bank code, so that a load cannot pay anyone through a real clearing system.
pub(crate) const CODE: &str = "999999999999";
/// Prefix of accounts that pay the amount back.
const BACK: &str = "back-";

/// The expected outcome of a payment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpectedOutcome<'a> {
    Settled,
    /// Settled, then paid back to this account exactly once although the message is duplicated.
    PaidBack(&'a str),
    /// Returned to the payer.
    Rejected,
    NoResponse,
}

impl ExpectedOutcome<'_> {
    /// The final state of the outgoing posting.
    pub(crate) fn state(self) -> &'static str {
        match self {
            Self::Settled | Self::PaidBack(_) => "completed",
            Self::Rejected => "reversed",
            Self::NoResponse => "in_transit",
        }
    }
}

/// The expected outcome of a payment to `account`.
pub(crate) fn expected_outcome(account: &str) -> ExpectedOutcome<'_> {
    if let Some(to) = account.strip_prefix(BACK) {
        return ExpectedOutcome::PaidBack(to);
    }
    match account.as_bytes().last() {
        Some(b'5') => ExpectedOutcome::Rejected,
        Some(b'9') => ExpectedOutcome::NoResponse,
        _ => ExpectedOutcome::Settled,
    }
}

/// A counterparty account that pays back to `account`.
pub(crate) fn paying_back(account: &str) -> String {
    format!("{BACK}{account}")
}

/// Extracts the account from a payee of the form `CODE/ACCOUNT`.
pub(crate) fn account_of(payee: &str) -> Option<&str> {
    payee.strip_prefix(CODE)?.strip_prefix('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_determines_outcome() {
        for (account, outcome) in [
            ("6222-0", ExpectedOutcome::Settled),
            ("6222-5", ExpectedOutcome::Rejected),
            ("6222-8", ExpectedOutcome::Settled),
            ("6222-9", ExpectedOutcome::NoResponse),
            (
                "back-000010000000000019",
                ExpectedOutcome::PaidBack("000010000000000019"),
            ),
        ] {
            assert_eq!(expected_outcome(account), outcome);
            assert_eq!(account_of(&format!("{CODE}/{account}")), Some(account));
        }
        assert_eq!(account_of("102651000015/6222"), None);
    }
}
