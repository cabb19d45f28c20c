//! The requests that a load sends to the bank, and their HTTP encoding.

use dujiang_bank_domain::{AccountNumber, Currency, Money};
use dujiang_types::{Slot, slot_of};
use jiff::civil::Date;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::counterparty;
use crate::load::HttpRequest;

/// The IDs of what a successful request to the bank has created, which the checker later compares with the ledger.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The ID of the posting that the request created; `None` if the request moves no money.
    pub posting: Option<String>,
    /// The number of a new account.
    pub account: Option<String>,
    /// The ID of a new hold.
    pub hold: Option<String>,
    /// True if the bank answered 202: it has accepted the request, but the funds have not yet reached the payee.
    pub in_transit: bool,
}

/// A request that the load generator or a drill sends to the bank's API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Request {
    /// Creates a customer.
    OpenCustomer {
        /// The number of the new customer. As the routing key, it determines the customer's unit.
        customer: String,
        /// The name under which the customer is registered.
        name: String,
    },
    /// Gives a test customer a made-up identity document.
    AddDocument {
        /// The number of the customer.
        customer: String,
    },
    /// Completes the KYC of a customer who has a document.
    VerifyCustomer {
        /// The number of the customer.
        customer: String,
    },
    /// Opens a current account for an existing customer.
    OpenAccount {
        /// The number of the customer who will own the account.
        customer: String,
        /// The account's currency.
        currency: Currency,
        /// The lowest balance that the account may have, in minor units: 0, or negative to allow an overdraft.
        limit_minor: i64,
    },
    /// Pays cash into an account.
    Deposit {
        /// The number of the account to which the cash is credited.
        account: String,
        /// The amount of cash that is paid in.
        amount: Money,
    },
    /// Pays out cash from an account.
    Withdrawal {
        /// The number of the account from which the cash is debited.
        account: String,
        /// The amount of cash that is paid out.
        amount: Money,
    },
    /// Transfers money between two accounts of the bank, which may be in different units.
    Transfer {
        /// Account number of the payer.
        from: String,
        /// Account number of the payee.
        to: String,
        /// The amount that is moved from the payer to the payee.
        amount: Money,
    },
    /// Pays an account at the simulated counterparty bank.
    Payment {
        /// Account number of the payer.
        from: String,
        /// The payee's account number at the simulated counterparty bank. It determines whether the payment settles, is
        /// rejected, gets no answer or is paid back.
        to: String,
        /// The amount that is paid to the account at the other bank.
        amount: Money,
    },
    /// Cancels an earlier posting by booking the opposite entries.
    Reversal {
        /// The number of the account that ordered the original posting. It routes the request to the right unit.
        account: String,
        /// The ID of the posting to reverse.
        posting: String,
    },
    /// Reserves funds in an account until the hold is captured, is released or expires.
    Hold {
        /// The number of the account in which the funds are reserved.
        account: String,
        /// The amount that the hold reserves.
        amount: Money,
        /// The number of seconds after which the hold expires.
        seconds: u32,
    },
    /// Captures all or part of a hold in favor of an account in any unit.
    Capture {
        /// Account number of the payer.
        account: String,
        /// The ID of the hold to capture, which the bank returned when the hold was placed.
        hold: String,
        /// Account number of the payee.
        to: String,
        /// The amount to pay to the payee, which is at most the amount of the hold.
        amount: Money,
    },
    /// Ends a hold without a payment, so that the reserved funds are available again.
    Release {
        /// The number of the account on which the hold was placed.
        account: String,
        /// The ID of the hold to release, which the bank returned when the hold was placed.
        hold: String,
    },
    /// Reads an account's current balance, and changes nothing.
    Balance {
        /// The number of the account whose balance is read.
        account: String,
    },
    /// Delays the closing of a unit's business day, so that a drill can inject its fault during end-of-day processing.
    ClosingHold {
        /// Any account number in the unit's slots. It only routes the request to the unit whose closing is delayed.
        account: String,
        /// The length of the delay in seconds; 0 ends the delay.
        seconds: u8,
    },
    /// Ends a unit's open business day, so that its end-of-day processing can begin.
    CutOff {
        /// Any account number in the unit's slots. It only routes the request to the unit whose day is cut off.
        account: String,
        /// The business day to end, which must be the unit's open day.
        day: Date,
    },
}

impl Request {
    /// Whether the request creates a posting.
    pub fn moves_money(&self) -> bool {
        let cash = matches!(self, Self::Deposit { .. } | Self::Withdrawal { .. });
        let transfer = matches!(
            self,
            Self::Transfer { .. } | Self::Capture { .. } | Self::Payment { .. }
        );
        cash || transfer || matches!(self, Self::Reversal { .. })
    }
}

impl HttpRequest for Request {
    type Receipt = Receipt;

    fn method(&self) -> Method {
        match self {
            Self::OpenCustomer { .. } => Method::PUT,
            Self::Balance { .. } => Method::GET,
            _ => Method::POST,
        }
    }

    fn path(&self) -> String {
        match self {
            Self::OpenCustomer { customer, .. } => format!("/v1/customers/{customer}"),
            Self::AddDocument { customer } => format!("/v1/customers/{customer}/documents"),
            Self::VerifyCustomer { customer } => format!("/v1/customers/{customer}/state"),
            Self::OpenAccount { customer, .. } => format!("/v1/customers/{customer}/accounts"),
            Self::Deposit { account, .. } => format!("/v1/accounts/{account}/deposits"),
            Self::Withdrawal { account, .. } => format!("/v1/accounts/{account}/cash-withdrawals"),
            Self::Transfer { from, .. } => format!("/v1/accounts/{from}/transfers"),
            Self::Payment { from, .. } => format!("/v1/accounts/{from}/payments"),
            Self::Reversal { account, posting } => {
                format!("/v1/accounts/{account}/postings/{posting}/reversal")
            }
            Self::Hold { account, .. } => format!("/v1/accounts/{account}/holds"),
            Self::Capture { account, hold, .. } => {
                format!("/v1/accounts/{account}/holds/{hold}/capture")
            }
            Self::Release { account, hold } => {
                format!("/v1/accounts/{account}/holds/{hold}/release")
            }
            Self::Balance { account } => format!("/v1/accounts/{account}"),
            Self::ClosingHold { account, .. } => {
                format!("/v1/accounts/{account}/business-day/closing-hold")
            }
            Self::CutOff { account, .. } => format!("/v1/accounts/{account}/business-day/cut-off"),
        }
    }

    fn body(&self) -> Option<Value> {
        match self {
            Self::OpenCustomer { name, .. } => Some(json!({ "name": name })),
            Self::AddDocument { customer } => {
                // A document's number has at most 30 characters, and must be unique in the bank.
                let digest = Sha256::digest(customer);
                let number = digest[..15].iter().map(|byte| format!("{byte:02X}"));
                let number = number.collect::<Vec<_>>().concat();
                Some(json!({
                    "party": {"type": "person", "birth_date": "1990-01-01"},
                    "document": {"type": "other", "kind": "test customer", "number": number},
                    "valid_from": "2010-01-01",
                }))
            }
            Self::VerifyCustomer { .. } => Some(json!({ "step": "verify" })),
            Self::OpenAccount {
                currency,
                limit_minor,
                ..
            } => Some(json!({ "currency": currency, "limit_minor": limit_minor })),
            Self::Deposit { amount, .. } | Self::Withdrawal { amount, .. } => {
                Some(json!({ "amount": amount }))
            }
            Self::Transfer { to, amount, .. } | Self::Capture { to, amount, .. } => {
                Some(json!({ "to": to, "amount": amount }))
            }
            Self::Payment { to, amount, .. } => Some(
                json!({ "bank": counterparty::CODE, "account": to, "name": "Er Lang", "amount": amount }),
            ),
            Self::Hold {
                amount, seconds, ..
            } => Some(json!({ "amount": amount, "seconds": seconds })),
            Self::ClosingHold { seconds, .. } => Some(json!({ "seconds": seconds })),
            Self::CutOff { day, .. } => Some(json!({ "day": day })),
            Self::Reversal { .. } | Self::Release { .. } | Self::Balance { .. } => None,
        }
    }

    fn is_measured_write(&self) -> bool {
        self.moves_money()
    }

    fn receipt(&self, status: u16, response: &Value) -> Option<Receipt> {
        let field = |name: &str| response.get(name)?.as_str().map(str::to_owned);
        let mut receipt = Receipt {
            in_transit: status == 202,
            ..Receipt::default()
        };
        match self {
            Self::OpenAccount { .. } => receipt.account = Some(field("account")?),
            Self::Hold { .. } => receipt.hold = Some(field("hold")?),
            _ if self.moves_money() => receipt.posting = Some(field("posting")?),
            _ => {}
        }

        Some(receipt)
    }

    fn slot(&self) -> Option<Slot> {
        match self {
            Self::OpenCustomer { customer: key, .. }
            | Self::AddDocument { customer: key }
            | Self::VerifyCustomer { customer: key }
            | Self::OpenAccount { customer: key, .. } => Some(slot_of(key.as_bytes())),
            Self::Deposit { account, .. }
            | Self::Withdrawal { account, .. }
            | Self::Transfer { from: account, .. }
            | Self::Payment { from: account, .. }
            | Self::Reversal { account, .. }
            | Self::Hold { account, .. }
            | Self::Capture { account, .. }
            | Self::Release { account, .. }
            | Self::CutOff { account, .. }
            | Self::ClosingHold { account, .. }
            | Self::Balance { account } => account
                .parse::<AccountNumber>()
                .ok()
                .map(AccountNumber::slot),
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_bank_domain::BankCode;
    use dujiang_hooks::journal::Outcome;
    use dujiang_types::{Code, Problem};

    use super::*;

    #[test]
    fn indefinite_responses_are_unknown() {
        let transfer = Request::Transfer {
            from: "1".into(),
            to: "2".into(),
            amount: Money::new(1, Currency::CNY),
        };
        let outcome = |status, body: &str| transfer.outcome(status, body.as_bytes());
        let receipt = Receipt {
            posting: Some("p-1".into()),
            in_transit: true,
            ..Receipt::default()
        };
        assert_eq!(
            outcome(202, r#"{"posting":"p-1"}"#),
            Outcome::Acknowledged(receipt)
        );

        let code = BankCode::InsufficientFunds;
        assert_eq!(
            outcome(422, &json!(Problem::new(code, "")).to_string()),
            Outcome::Rejected {
                code: code.to_string(),
                transient: false
            }
        );

        let problem = |code| json!(Problem::new(code, "")).to_string();
        for (status, body) in [
            (200, String::new()),
            (201, "{}".to_owned()),
            (502, "<html>".to_owned()),
            (504, problem(Code::OutcomeUnknown)),
            (500, problem(Code::Internal)),
            (409, problem(Code::IdempotencyInProgress)),
        ] {
            assert!(
                matches!(outcome(status, &body), Outcome::Unknown { .. }),
                "{status} {body}"
            );
        }
    }
}
