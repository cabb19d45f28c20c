//! Generates the bank's request mix from a seed.

use std::collections::VecDeque;

use dujiang_bank_domain::{Currency, Money};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::mix::{Kind, Mix};
use crate::counterparty;
use crate::load::{ClientRequest, Generator};
use crate::request::{Receipt, Request};

/// Bound on the transfers and holds remembered for a later reversal, capture or release.
const REMEMBERED_MAX: usize = 1_000;
/// The lifetime of most generated holds, in seconds. It is longer than any wait for a capture.
const HELD_S: u32 = 3_600;
/// The lifetime in seconds of one hold in every `SHORT_EVERY`. It is so short that the hold can expire before its
/// capture.
const HELD_SHORT_S: u32 = 2;
const SHORT_EVERY: u32 = 4;
/// One in this many interbank payments is paid back.
const PAID_BACK_EVERY: u32 = 8;
/// The number of distinct payee accounts at the simulated counterparty. They cover every last digit, which selects the
/// simulated outcome.
const EXTERNAL_ACCOUNTS: u32 = 1_000;
/// The largest amount of a generated request, in minor units. It is small relative to the initial deposit, so that
/// accounts stay funded.
const AMOUNT_MINOR_MAX: i64 = 2_000;

/// A hold that the load has placed and may later capture or release: the account, the hold's ID and the amount in minor
/// units.
type OpenHold = (String, String, i64);

/// Generates the random requests of a load against the bank. It remembers acknowledged transfers and holds, so that
/// later requests can reverse, capture or release them.
#[derive(Debug)]
pub(super) struct BankGenerator {
    rng: StdRng,
    mix: Mix,
    /// The account numbers that generated requests can use, in one list for each unit.
    accounts: Vec<Vec<String>>,
    reversible: VecDeque<(String, String)>,
    held: VecDeque<OpenHold>,
}

impl BankGenerator {
    /// Creates a generator whose choices follow from `seed`. `accounts` must list at least two account numbers per
    /// unit.
    pub(super) fn new(seed: u64, mix: Mix, accounts: Vec<Vec<String>>) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self {
            rng,
            mix,
            accounts,
            reversible: VecDeque::new(),
            held: VecDeque::new(),
        }
    }

    fn draw_kind(&mut self) -> Kind {
        let mut draw = self.rng.random_range(0..self.mix.total());
        for (kind, weight) in self.mix.weights() {
            if draw < weight {
                return kind;
            }
            draw -= weight;
        }

        Kind::Within
    }

    fn amount(&mut self) -> Money {
        Money::new(self.rng.random_range(1..=AMOUNT_MINOR_MAX), Currency::CNY)
    }

    /// Generates an interbank payment, which the counterparty may pay back. Only the payer is ever paid back, because
    /// the simulated counterparty reaches only the payer's unit, and a split can separate any two accounts.
    fn payment(&mut self, from: String) -> Request {
        let to = if self.rng.random_ratio(1, PAID_BACK_EVERY) {
            counterparty::paying_back(&from)
        } else {
            format!("6222-{}", self.rng.random_range(0..EXTERNAL_ACCOUNTS))
        };
        Request::Payment {
            from,
            to,
            amount: self.amount(),
        }
    }

    /// Generates a request to capture all or part of an open hold in favor of another random account.
    fn capture(&mut self, (account, hold, held_minor): OpenHold) -> Request {
        let unit = self.rng.random_range(0..self.accounts.len());
        let payees = &self.accounts[unit];
        let mut index = self.rng.random_range(0..payees.len());
        if payees[index] == account {
            index = (index + 1) % payees.len();
        }

        let to = payees[index].clone();
        let minor = if self.rng.random_bool(0.5) {
            held_minor
        } else {
            self.rng.random_range(1..=held_minor)
        };

        Request::Capture {
            account,
            hold,
            to,
            amount: Money::new(minor, Currency::CNY),
        }
    }
}

/// Appends to a bounded queue, evicting the oldest item.
fn remember<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == REMEMBERED_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}

impl Generator<Request> for BankGenerator {
    fn generate(&mut self) -> ClientRequest<Request> {
        let unit = self.rng.random_range(0..self.accounts.len());
        let at = self.rng.random_range(0..self.accounts[unit].len());
        let account = self.accounts[unit][at].clone();
        let request = match self.draw_kind() {
            Kind::Across if self.accounts.len() > 1 => {
                let other =
                    (unit + self.rng.random_range(1..self.accounts.len())) % self.accounts.len();
                let to = self.rng.random_range(0..self.accounts[other].len());
                let to = self.accounts[other][to].clone();
                Request::Transfer {
                    from: account,
                    to,
                    amount: self.amount(),
                }
            }
            Kind::Payment => self.payment(account),
            Kind::Deposit => Request::Deposit {
                account,
                amount: self.amount(),
            },
            Kind::Withdrawal => Request::Withdrawal {
                account,
                amount: self.amount(),
            },
            Kind::Read => Request::Balance { account },
            Kind::Reversal if !self.reversible.is_empty() => {
                let (account, posting) = self.reversible.pop_front().unwrap_or_default();
                Request::Reversal { account, posting }
            }
            Kind::Hold => {
                let seconds = if self.rng.random_ratio(1, SHORT_EVERY) {
                    HELD_SHORT_S
                } else {
                    HELD_S
                };
                Request::Hold {
                    account,
                    amount: self.amount(),
                    seconds,
                }
            }
            Kind::Capture if !self.held.is_empty() => {
                let held = self.held.pop_front().unwrap_or_default();
                self.capture(held)
            }
            Kind::Release if !self.held.is_empty() => {
                let (account, hold, _) = self.held.pop_front().unwrap_or_default();
                Request::Release { account, hold }
            }
            // An intra-unit transfer, also the fallback when the drawn kind is not possible yet.
            _ => {
                let step = self.rng.random_range(1..self.accounts[unit].len());
                let to = self.accounts[unit][(at + step) % self.accounts[unit].len()].clone();
                Request::Transfer {
                    from: account,
                    to,
                    amount: self.amount(),
                }
            }
        };

        ClientRequest {
            request,
            gateway_index: at,
        }
    }

    fn acknowledged(&mut self, request: Request, receipt: Receipt) {
        match request {
            Request::Transfer { from, .. } | Request::Capture { account: from, .. } => {
                if let Some(posting) = receipt.posting {
                    remember(&mut self.reversible, (from, posting));
                }
            }
            Request::Hold {
                account, amount, ..
            } => {
                if let Some(hold) = receipt.hold {
                    remember(&mut self.held, (account, hold, amount.minor));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn accounts() -> Vec<Vec<String>> {
        (0..3)
            .map(|unit| (0..4).map(|index| format!("{unit}{index}")).collect())
            .collect()
    }

    #[test]
    fn is_deterministic_and_follows_mix() {
        let mut generator = BankGenerator::new(7, Mix::default(), accounts());
        let mut again = BankGenerator::new(7, Mix::default(), accounts());
        let mut within = 0;
        let mut across = 0;
        let mut reads = 0;
        let mut holds = 0;
        let mut withdrawals = 0;
        let mut ends = BTreeMap::new();

        for _ in 0..10_000 {
            let planned = generator.generate();
            assert_eq!(planned, again.generate());

            match planned.request {
                Request::Transfer { from, to, .. } => {
                    assert_ne!(from, to);
                    let same = from.as_bytes()[0] == to.as_bytes()[0];
                    *(if same { &mut within } else { &mut across }) += 1;
                }
                Request::Balance { .. } => reads += 1,
                Request::Reversal { .. } | Request::Capture { .. } | Request::Release { .. } => {
                    panic!("nothing was acknowledged")
                }
                Request::Hold { .. } => holds += 1,
                Request::Withdrawal { .. } => withdrawals += 1,
                Request::Payment { to, .. } => {
                    *ends
                        .entry(counterparty::expected_outcome(&to).state())
                        .or_default() += 1;
                }
                _ => {}
            }
        }

        // Expected: 43 % intra-unit including fallbacks, 17 % cross-unit, 15 % reads and 6 % interbank.
        assert!((4_000..4_600).contains(&within), "{within}");
        assert!((1_500..1_900).contains(&across), "{across}");
        assert!(
            (500..700).contains(&ends.values().sum::<u32>()) && ends.len() == 3,
            "{ends:?}"
        );
        assert!((1_300..1_700).contains(&reads), "{reads}");
        assert!((600..1_000).contains(&holds), "{holds}");
        assert!((300..500).contains(&withdrawals), "{withdrawals}");
    }

    #[test]
    fn follows_up_each_acknowledgment_once() {
        let cny = |minor| Money::new(minor, Currency::CNY);
        let mut generator = BankGenerator::new(1, "reversals=1".parse().unwrap(), accounts());
        let transfer = Request::Transfer {
            from: "00".into(),
            to: "01".into(),
            amount: cny(1),
        };
        let receipt = Receipt {
            posting: Some("p".into()),
            ..Receipt::default()
        };
        generator.acknowledged(transfer, receipt);
        assert_eq!(
            generator.generate().request,
            Request::Reversal {
                account: "00".into(),
                posting: "p".into()
            }
        );
        assert!(matches!(
            generator.generate().request,
            Request::Transfer { .. }
        ));

        for mix in ["captures=1".parse().unwrap(), "releases=1".parse().unwrap()] {
            let mut generator = BankGenerator::new(1, mix, accounts());
            let hold = Request::Hold {
                account: "00".into(),
                amount: cny(9),
                seconds: 1,
            };
            let receipt = Receipt {
                hold: Some("h".into()),
                ..Receipt::default()
            };
            generator.acknowledged(hold, receipt);

            match generator.generate().request {
                Request::Capture {
                    account,
                    hold,
                    to,
                    amount,
                } => {
                    assert!(
                        account == "00"
                            && hold == "h"
                            && to != "00"
                            && (1..=9).contains(&amount.minor)
                    );
                }
                Request::Release { account, hold } => assert!(account == "00" && hold == "h"),
                other => panic!("{other:?}"),
            }

            assert!(matches!(
                generator.generate().request,
                Request::Transfer { .. }
            ));
        }
    }
}
