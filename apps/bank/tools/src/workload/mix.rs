//! The relative frequencies of the operations in a load.

use std::str::FromStr;

/// Why a load's mix of operations, written as a list of `KIND=WEIGHT` pairs, is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MixError {
    #[error("{part:?} must be KIND=WEIGHT with one of {kinds}")]
    InvalidEntry { part: String, kinds: String },
    #[error("at least one weight must be positive")]
    AllZero,
}

/// The relative frequency of each kind of operation in a load, such as transfers, deposits and reads. Loans and
/// currency exchange are excluded, because they need products and rates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mix([u16; KINDS.len()]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Within,
    Across,
    Payment,
    Deposit,
    Withdrawal,
    Reversal,
    Hold,
    Capture,
    Release,
    Read,
}

/// Each kind of operation that a load can send, with its name in `--mix` and its default weight.
const KINDS: [(Kind, &str, u16); 10] = [
    (Kind::Across, "across", 17),
    (Kind::Payment, "payments", 6),
    (Kind::Deposit, "deposits", 7),
    (Kind::Withdrawal, "withdrawals", 4),
    (Kind::Reversal, "reversals", 6),
    (Kind::Hold, "holds", 8),
    (Kind::Capture, "captures", 5),
    (Kind::Release, "releases", 2),
    (Kind::Read, "reads", 15),
    (Kind::Within, "within", 30),
];

impl Mix {
    /// A mix that consists only of transfers within a unit. Despite the name, it has no interbank payments.
    pub const PAYMENTS: Self = Self([0, 0, 0, 0, 0, 0, 0, 0, 0, 100]);
    /// A mix of 70 % transfers within a unit and 30 % transfers across units, so that no money leaves the bank.
    pub(crate) const TRANSFERS: Self = Self([30, 0, 0, 0, 0, 0, 0, 0, 0, 70]);

    pub(super) fn weights(&self) -> impl Iterator<Item = (Kind, u32)> {
        KINDS
            .iter()
            .zip(self.0)
            .map(|((kind, ..), weight)| (*kind, weight.into()))
    }

    pub(super) fn total(&self) -> u32 {
        self.weights().map(|(_, weight)| weight).sum()
    }
}

impl Default for Mix {
    fn default() -> Self {
        Self(KINDS.map(|(.., weight)| weight))
    }
}

impl FromStr for Mix {
    type Err = MixError;

    /// Parses the relative frequencies of a load's operations from `KIND=WEIGHT,...`. Omitted kinds have weight 0.
    fn from_str(text: &str) -> Result<Self, MixError> {
        let names = KINDS.map(|(_, name, _)| name);
        let mut mix = Self([0; KINDS.len()]);
        for part in text.split(',') {
            let entry = part.split_once('=').and_then(|(kind, weight)| {
                names
                    .iter()
                    .position(|name| *name == kind)
                    .zip(weight.parse().ok())
            });
            let (index, weight) = entry.ok_or_else(|| MixError::InvalidEntry {
                part: part.to_owned(),
                kinds: names.join(", "),
            })?;

            mix.0[index] = weight;
        }

        if mix.total() == 0 {
            Err(MixError::AllZero)
        } else {
            Ok(mix)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_weights() {
        let mix: Mix = "within=3,reads=1".parse().unwrap();
        assert!(
            mix.weights()
                .filter(|(_, weight)| *weight > 0)
                .eq([(Kind::Read, 1), (Kind::Within, 3)])
        );
        assert_eq!("within=100".parse(), Ok(Mix::PAYMENTS));

        for invalid in [
            "",
            "within",
            "within=-1",
            "gifts=1",
            "within=1,,",
            "within=0",
        ] {
            assert!(invalid.parse::<Mix>().is_err(), "{invalid}");
        }
    }
}
