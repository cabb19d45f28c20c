//! Orders of clients, and what they come to.

use dujiang_routing::AccountNumber;
use dujiang_sdk::{Failure, Outcome, Reply, RequestKey, Trace};
use dujiang_types::{Money, Problem};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::clearing::Payee;
use crate::ledger::{Draft, PostingKind, PostingState};

/// What is to be done with money.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum What {
    /// Cash is paid in.
    Deposit {
        /// Into this account.
        to: AccountNumber,
    },
    /// Cash is paid out.
    Withdrawal {
        /// From this account.
        from: AccountNumber,
    },
    /// Money goes from one account to another.
    Transfer {
        /// Account of the payer, of this unit.
        from: AccountNumber,
        /// Account of the receiver.
        to: AccountNumber,
        /// True if that one is of this unit, too.
        within: bool,
    },
    /// Money goes to an account of another bank.
    Payment {
        /// Account of the payer, of this unit.
        from: AccountNumber,
        /// The receiver.
        to: Payee,
    },
}

/// An order of a client.
#[derive(Debug, Clone)]
pub(crate) struct Order {
    /// By which it is done once. Bound to what is asked for, not to how it was sent: an order of many in one request is
    /// the same as one by itself.
    pub(crate) key: RequestKey,
    pub(crate) what: What,
    /// Above zero.
    pub(crate) amount: Money,
    pub(crate) text: String,
    /// The request it came with, if what is done for that is written down.
    pub(crate) trace: Option<Trace>,
    /// The id its posting gets; a fresh one if none is said.
    pub(crate) posting: Option<Uuid>,
}

impl Order {
    pub(crate) fn new(key: &str, what: What, amount: Money, text: &str) -> Self {
        let (word, account, to) = match &what {
            What::Deposit { to } => ("deposit", to.to_string(), String::new()),
            What::Withdrawal { from } => ("withdrawal", from.to_string(), String::new()),
            What::Transfer { from, to, .. } => ("transfer", from.to_string(), to.to_string()),
            What::Payment { from, to } => ("payment", from.to_string(), to.to_string()),
        };
        let minor = amount.minor.to_string();
        let parts = [word, &account, &to, &minor, amount.currency.code(), text].map(str::as_bytes);
        let (key, trace) = (RequestKey::new(key, &parts), Trace::current());
        Self { key, what, amount, text: text.to_owned(), trace, posting: None }
    }

    /// The account that the caller must be authorized for: the payer's, or the receiver's for a cash deposit.
    pub(crate) fn subject(&self) -> AccountNumber {
        match self.what {
            What::Deposit { to } => to,
            What::Withdrawal { from } | What::Transfer { from, .. } | What::Payment { from, .. } => from,
        }
    }

    /// Accounts of this unit that it concerns.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = AccountNumber> {
        let (first, second) = match self.what {
            What::Deposit { to } => (to, None),
            What::Transfer { from, to, within } => (from, within.then_some(to)),
            What::Withdrawal { from } | What::Payment { from, .. } => (from, None),
        };
        std::iter::once(first).chain(second)
    }
}

/// What a write came to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Receipt {
    /// Id of the posting.
    pub(crate) posting: Uuid,
    /// What the posting is.
    pub(crate) kind: PostingKind,
    /// Where it stands.
    pub(crate) state: PostingState,
}

impl Receipt {
    /// Of what is about to be posted.
    pub(crate) fn of(draft: &Draft) -> Self {
        Self { posting: draft.posting, kind: draft.kind, state: draft.state }
    }

    /// The HTTP status it is answered with.
    pub(crate) fn status(&self) -> StatusCode {
        if self.state == PostingState::InTransit { StatusCode::ACCEPTED } else { StatusCode::CREATED }
    }
}

/// The answer to an order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Done, or refused for good.
    pub(crate) outcome: Result<Receipt, Problem>,
    /// True if that was found out before.
    pub(crate) replayed: bool,
}

impl Answer {
    /// As the answer to a request.
    pub(crate) fn reply(&self) -> Result<Reply, Failure> {
        let outcome = match &self.outcome {
            Ok(receipt) => Outcome::json(receipt.status(), receipt)?,
            Err(problem) => {
                let status = StatusCode::from_u16(problem.status);
                Outcome::json(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), problem)?
            }
        };
        Ok(Reply { outcome, replayed: self.replayed })
    }
}
