//! Whom an order to another bank pays, and the rows that say what to send.

use std::fmt;

use dujiang_sdk::{Call, Code, Problem};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::input;

/// Longest account number of another bank: what messages have room for.
const ACCOUNT_LEN_MAX: usize = 34;
/// Longest name of a creditor, in characters: what messages have room for.
const NAME_LEN_MAX: usize = 140;
/// Longest number a customer may give a payment: what messages have room for.
const END_TO_END_LEN_MAX: usize = 35;
/// What stands for the number of a payment that has none.
const NOT_PROVIDED: &str = "NOTPROVIDED";

const QUEUE: &str = "
    INSERT INTO payments_out (posting, bank, creditor_account, creditor, end_to_end_id)
    SELECT * FROM unnest($1::uuid[], $2::text[], $3::text[], $4::text[], $5::text[])";

/// An account of another bank.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Payee {
    /// The bank's number in the clearing system.
    pub(crate) bank: String,
    /// The account's number there.
    pub(crate) account: String,
    /// Whose it is.
    pub(crate) name: String,
    /// The customer's own number of the payment, all the way to the creditor.
    pub(crate) end_to_end_id: String,
}

impl Payee {
    /// A payee that messages can name.
    pub(crate) fn new(
        bank: &str,
        account: &str,
        name: &str,
        end_to_end_id: Option<&str>,
    ) -> Result<Self, Problem> {
        let wrong = |detail: String| Err(Problem::new(Code::RequestInvalid, detail));
        if bank.len() != 12 || !bank.bytes().all(|byte| byte.is_ascii_digit()) {
            return wrong("a bank is named by its number in the clearing system: 12 digits".into());
        }
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        if !(1..=ACCOUNT_LEN_MAX).contains(&account.len()) || !account.bytes().all(plain) {
            return wrong(format!(
                "an account of another bank has 1 to {ACCOUNT_LEN_MAX} of A-Z, a-z, 0-9 and '-'"
            ));
        }
        let name = input::line("name", name, NAME_LEN_MAX)?;
        if name.trim().is_empty() {
            return wrong("say by name whose account it is".into());
        }
        let end_to_end_id =
            input::line("end_to_end_id", end_to_end_id.unwrap_or(NOT_PROVIDED), END_TO_END_LEN_MAX)?;
        if end_to_end_id.trim().is_empty() {
            return wrong("a payment's own number is not empty".into());
        }
        Ok(Self {
            bank: bank.into(),
            account: account.into(),
            name: name.into(),
            end_to_end_id: end_to_end_id.into(),
        })
    }
}

/// As it stands in `postings.to_account`: neither part has a slash.
impl fmt::Display for Payee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bank, self.account)
    }
}

/// Payments that other banks are to be told of, written with the postings they belong to.
#[derive(Debug, Default)]
pub(crate) struct Payments {
    postings: Vec<Uuid>,
    banks: Vec<String>,
    accounts: Vec<String>,
    names: Vec<String>,
    end_to_end_ids: Vec<String>,
}

impl Payments {
    /// Adds the payment of a posting.
    pub(crate) fn add(&mut self, posting: Uuid, payee: &Payee) {
        let Payee { bank, account, name, end_to_end_id } = payee.clone();
        self.postings.push(posting);
        self.banks.push(bank);
        self.accounts.push(account);
        self.names.push(name);
        self.end_to_end_ids.push(end_to_end_id);
    }

    /// What writes them; nothing if there are none.
    pub(crate) fn queue(&self) -> Option<Call<'_>> {
        let Self { postings, banks, accounts, names, end_to_end_ids } = self;
        (!postings.is_empty()).then(|| Call::new(QUEUE, &[postings, banks, accounts, names, end_to_end_ids]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payee_is_one_that_messages_can_name() {
        let new = |bank: &str, account: &str, name: &str| {
            Payee::new(bank, account, name, None).map(|p| p.to_string())
        };
        assert_eq!(new("102651000015", "6222-01", "李冰").unwrap(), "102651000015/6222-01");
        for (bank, account, name) in [
            ("10265100001", "1", "x"),
            ("10265100001a", "1", "x"),
            ("102651000015", "", "x"),
            ("102651000015", "1/2", "x"),
            ("102651000015", &"1".repeat(35), "x"),
            ("102651000015", "1", " "),
            ("102651000015", "1", "a\nb"),
            ("102651000015", "1", &"x".repeat(141)),
        ] {
            assert_eq!(
                new(bank, account, name).unwrap_err().code,
                Code::RequestInvalid,
                "{bank} {account} {name}"
            );
        }
    }
}
