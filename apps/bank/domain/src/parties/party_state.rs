//! Customer states, their transitions and the operations that each permits.

use serde::{Deserialize, Serialize};

use super::state::AccountAction;

/// The lifecycle state of a customer (a party), which determines what may be done on the customer's behalf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartyState {
    /// The customer is registered but not yet verified. The customer cannot open an account. Accounts that are older
    /// than the record stay usable, so that showing a first document does not lock a customer out.
    Pending,
    /// The customer is verified, and the state permits every action.
    Active,
    /// The customer's identity documents have expired, or the customer is under investigation. Debits are blocked.
    Suspended,
    /// The customer has died or was dissolved. Only interest, reversals and the closing of accounts are permitted.
    Ended,
    /// The customer relationship has ended.
    Closed,
}

/// An action on behalf of a customer (a party), which the customer's lifecycle state may permit or forbid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartyAction {
    /// Opening a new account or product for the customer.
    Open,
    /// An action on one of the party's accounts.
    Account(AccountAction),
    /// Changing the customer's documents, address or relations.
    Amend,
}

/// A change of a customer's lifecycle state, such as verifying, suspending or closing the customer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartyTransition {
    /// Activates a pending customer, once the documents and relations are complete.
    Verify,
    /// Suspends the party, or changes the suspension reason.
    Suspend,
    /// Lifts the suspension.
    Resume,
    /// Records that an active or suspended customer has died or was dissolved.
    End,
    /// Ends the customer relationship, once the customer's last account is closed.
    Close,
}

impl PartyState {
    /// All variants.
    pub const ALL: [Self; 5] = [
        Self::Pending,
        Self::Active,
        Self::Suspended,
        Self::Ended,
        Self::Closed,
    ];

    /// The state's name, such as `suspended`, as used in the documentation's table of permitted actions.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Active => "active",
            Self::Suspended => "suspended",
            Self::Ended => "ended",
            Self::Closed => "closed",
        }
    }

    /// True if this state permits the action. Account states are checked separately.
    pub fn permits(self, action: PartyAction) -> bool {
        match (self, action) {
            (Self::Active, _)
            | (Self::Pending, PartyAction::Account(_))
            | (Self::Pending | Self::Suspended, PartyAction::Amend) => true,
            (Self::Suspended, PartyAction::Account(action)) => {
                matches!(
                    action,
                    AccountAction::Credit
                        | AccountAction::Interest
                        | AccountAction::ReversalOut
                        | AccountAction::ReversalIn
                )
            }
            (Self::Ended, PartyAction::Account(action)) => {
                matches!(
                    action,
                    AccountAction::Interest
                        | AccountAction::ReversalOut
                        | AccountAction::ReversalIn
                        | AccountAction::Closing
                )
            }
            _ => false,
        }
    }

    /// Returns the next state; `None` if the transition is invalid.
    pub fn transition(self, step: PartyTransition) -> Option<Self> {
        match (self, step) {
            (Self::Pending, PartyTransition::Verify)
            | (Self::Suspended, PartyTransition::Resume) => Some(Self::Active),
            (Self::Active | Self::Suspended, PartyTransition::Suspend) => Some(Self::Suspended),
            (Self::Active | Self::Suspended, PartyTransition::End) => Some(Self::Ended),
            (Self::Pending | Self::Active | Self::Ended, PartyTransition::Close) => {
                Some(Self::Closed)
            }
            _ => None,
        }
    }
}
