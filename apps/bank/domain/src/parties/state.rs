//! The account lifecycle, account blocks, and the actions each state permits.
//!
//! Blocks are independent of the lifecycle: an action needs the lifecycle's permission and no opposing block.
//! Tests check the tables in `docs/bank/customers.md` against this module.
//!
//! Sources: PBC order No. 5 of 2003, article 56 (dormancy); PBC notice No. 1 of 2002 (freezes); Supreme
//! People's Court interpretation of the Civil Procedure Law, article 485 (one-year freeze limit).

use jiff::civil::Date;
use serde::{Deserialize, Serialize};

use crate::money::{Money, MoneyError};
use crate::parties::party::NAME_CHARS_MAX;

/// The maximum number of blocks, such as a court's freeze, that one account can have at a time.
pub const BLOCKS_MAX: usize = 20;
/// The maximum number of days for which an authority, such as a court, can block an account. A longer freeze must be
/// renewed.
pub const FREEZE_DAYS_MAX: i32 = 366;
/// Days of inactivity after which a corporate account becomes dormant.
pub const DORMANT_AFTER_DAYS: i32 = 365;

/// A kind of money movement on an account, which the account's lifecycle state and blocks may permit or forbid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccountAction {
    /// Money leaves the account on the customer's order.
    Debit,
    /// Money is paid into the account.
    Credit,
    /// Interest is credited to the account or debited from it. No block prevents this action.
    Interest,
    /// The bank debits a fee from the account.
    Fee,
    /// Money leaves the account, because an earlier credit is reversed.
    ReversalOut,
    /// Money returns to the account, because an earlier debit is reversed.
    ReversalIn,
    /// Closure and payout of the balance.
    Closing,
}

impl AccountAction {
    /// All variants, in documentation table order.
    pub const ALL: [Self; 7] = [
        Self::Debit,
        Self::Credit,
        Self::Interest,
        Self::Fee,
        Self::ReversalOut,
        Self::ReversalIn,
        Self::Closing,
    ];

    /// Returns the action's name, such as `reversal out`, as used in error messages and the documentation's table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Debit => "debit",
            Self::Credit => "credit",
            Self::Interest => "interest",
            Self::Fee => "fee",
            Self::ReversalOut => "reversal out",
            Self::ReversalIn => "reversal in",
            Self::Closing => "closing",
        }
    }
}

/// Lifecycle state of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lifecycle {
    /// The account awaits document review. Closing it is the only permitted action.
    Pending,
    /// The account is in normal use. Every action is permitted unless a block prevents it.
    Active,
    /// The account has been inactive for a long time. It accepts credits, but must be reactivated before the customer
    /// can debit it.
    Dormant,
    /// Closure requested. Interest and fees are settled before the payout.
    Closing,
    /// Permanently closed.
    Closed,
}

impl Lifecycle {
    /// All variants.
    pub const ALL: [Self; 5] = [
        Self::Pending,
        Self::Active,
        Self::Dormant,
        Self::Closing,
        Self::Closed,
    ];

    /// Returns the lifecycle state's name, such as `dormant`, as used in error messages and the documentation's table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Active => "active",
            Self::Dormant => "dormant",
            Self::Closing => "closing",
            Self::Closed => "closed",
        }
    }

    /// True if this state permits the action, ignoring blocks.
    pub fn permits(self, action: AccountAction) -> bool {
        match self {
            Self::Pending => matches!(action, AccountAction::Closing),
            Self::Active => true,
            Self::Dormant => {
                matches!(
                    action,
                    AccountAction::Credit
                        | AccountAction::Interest
                        | AccountAction::ReversalOut
                        | AccountAction::ReversalIn
                        | AccountAction::Closing
                )
            }
            Self::Closing => {
                matches!(
                    action,
                    AccountAction::Interest
                        | AccountAction::Fee
                        | AccountAction::ReversalOut
                        | AccountAction::ReversalIn
                        | AccountAction::Closing
                )
            }
            Self::Closed => false,
        }
    }
}

/// An account lifecycle transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LifecycleTransition {
    /// Activates the account after document review.
    Release,
    /// Marks an inactive account dormant.
    FallDormant,
    /// Reactivates a dormant account.
    Revive,
    /// Records the request to close the account. The closure itself is a separate transition.
    GiveNotice,
    /// Cancels an earlier request to close the account.
    WithdrawNotice,
    /// Closes an account with zero balance and no pending items.
    Close,
}

impl LifecycleTransition {
    /// All variants.
    pub const ALL: [Self; 6] = [
        Self::Release,
        Self::FallDormant,
        Self::Revive,
        Self::GiveNotice,
        Self::WithdrawNotice,
        Self::Close,
    ];

    /// Returns the transition's name, such as `give notice`, as used in error messages and the documentation's table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::FallDormant => "fall dormant",
            Self::Revive => "revive",
            Self::GiveNotice => "give notice",
            Self::WithdrawNotice => "withdraw notice",
            Self::Close => "close",
        }
    }
}

/// The transactions that a block prevents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockScope {
    /// The block prevents debits, either entirely or only those that would use a frozen amount.
    Debits,
    /// The block prevents credits to the account, except interest.
    Credits,
    /// The block prevents both debits and credits, except interest.
    All,
}

impl BlockScope {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Debits, Self::Credits, Self::All];

    /// Returns the block scope's name, such as `blocked for debits`, as used in error messages and the documentation's
    /// table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Debits => "blocked for debits",
            Self::Credits => "blocked for credits",
            Self::All => "blocked for all",
        }
    }

    /// True if the block prevents the action. Interest is never blocked.
    pub fn forbids(self, action: AccountAction) -> bool {
        match action {
            AccountAction::Interest => false,
            // Any block prevents closure.
            AccountAction::Closing => true,
            AccountAction::Debit | AccountAction::Fee | AccountAction::ReversalOut => {
                matches!(self, Self::Debits | Self::All)
            }
            AccountAction::Credit | AccountAction::ReversalIn => {
                matches!(self, Self::Credits | Self::All)
            }
        }
    }
}

/// The originator of an account block. Only the originator may lift the block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BlockReason {
    /// The block was ordered by a court, a prosecutor, the police or a tax authority. Such a block must end within a
    /// year.
    Authority,
    /// The bank itself placed the block, because of suspicious activity or expired documents.
    Bank,
    /// The customer requested the block, for example after losing a card or passbook.
    Customer,
}

/// A restriction on an account that prevents debits, credits or both, such as a court's freeze.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// ID, unique per account.
    pub id: u32,
    /// Whether the block prevents debits, credits or both.
    pub scope: BlockScope,
    /// Who ordered the block: an authority, the bank or the customer. Only that originator may lift it.
    pub reason: BlockReason,
    /// The reference of the order behind the block, such as a court order, or a note; 1 to 140 characters.
    pub note: String,
    /// The amount that debits must leave in the account; `None` freezes the whole balance. Only for
    /// [`BlockScope::Debits`].
    pub amount: Option<Money>,
    /// The first day on which the block applies.
    pub from: Date,
    /// The last day on which the block applies; `None` means until it is lifted. An authority's block always has a last
    /// day.
    pub until: Option<Date>,
}

impl Block {
    /// True if the block is effective on `day`.
    pub fn is_effective_on(&self, day: Date) -> bool {
        self.from <= day && self.until.is_none_or(|until| day <= until)
    }
}

/// An operation that the account's state does not allow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The account's lifecycle state does not permit the action, such as a debit of a closed account.
    #[error("the account is {}: {} is not allowed", .0.name(), .1.name())]
    NotPermitted(Lifecycle, AccountAction),
    /// A block prevents the action.
    #[error("the account is {} by block {id}: {} is not allowed", scope.name(), action.name())]
    Blocked {
        /// The ID of the block that prevents the action.
        id: u32,
        /// Whether the block prevents debits, credits or both.
        scope: BlockScope,
        /// The action on the account that was refused, such as a debit.
        action: AccountAction,
    },
    /// The account cannot make the given transition from the given lifecycle state.
    #[error("the account is {}: transition '{}' is not allowed", .0.name(), .1.name())]
    InvalidTransition(Lifecycle, LifecycleTransition),
    /// The account cannot be closed, because its balance, the given amount, is not zero.
    #[error("the account still has {0}: settle it first")]
    NonZeroBalance(Money),
    /// The account cannot be closed yet, because it still has holds, unsettled interest or transfers in transit.
    #[error("the account has pending items; retry after they complete")]
    PendingItems,
    /// The account cannot be closed, because the block with this ID is still in effect.
    #[error("block {0} prevents closure")]
    StillBlocked(u32),
    /// The block cannot be placed on the account, for the given reason, such as a duplicate ID or too many blocks.
    #[error("{0}")]
    InvalidBlock(&'static str),
    /// The account has no block with this ID, so it cannot be lifted.
    #[error("block {0} was not found")]
    BlockNotFound(u32),
    /// A calculation with the account's amounts has failed, because their currencies differ or the result overflows.
    #[error(transparent)]
    Money(#[from] MoneyError),
}

/// The facts that decide whether an account can be closed: its balance, and whether it has pending items such as holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccountPosition {
    /// The account's current balance, which must be zero for the account to be closed.
    pub balance: Money,
    /// True if holds, unsettled interest or transfers in transit are left.
    pub has_pending_items: bool,
}

/// An account's lifecycle state and blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccountState {
    lifecycle: Lifecycle,
    blocks: Vec<Block>,
}

impl AccountState {
    /// Creates the state of a new account: awaiting document review, and without blocks.
    pub fn opened() -> Self {
        Self {
            lifecycle: Lifecycle::Pending,
            blocks: Vec::new(),
        }
    }

    /// Creates the state from a stored lifecycle state and stored blocks.
    pub fn from_parts(lifecycle: Lifecycle, blocks: Vec<Block>) -> Self {
        Self { lifecycle, blocks }
    }

    /// The lifecycle state.
    pub fn lifecycle(&self) -> Lifecycle {
        self.lifecycle
    }

    /// All blocks, including expired ones.
    pub fn blocks(&self) -> &[Block] {
        &self.blocks
    }

    /// Checks that the account's lifecycle state and blocks permit the action on `day`. Returns the total frozen
    /// amount, which the action must leave in the account; `None` if no amount is frozen for this action.
    pub fn permits(&self, action: AccountAction, day: Date) -> Result<Option<Money>, StateError> {
        if !self.lifecycle.permits(action) {
            return Err(StateError::NotPermitted(self.lifecycle, action));
        }

        let mut frozen: Option<Money> = None;
        for block in self
            .blocks
            .iter()
            .filter(|block| block.is_effective_on(day) && block.scope.forbids(action))
        {
            match block.amount {
                Some(amount) if action != AccountAction::Closing => {
                    // Freezes are cumulative.
                    frozen = Some(match frozen {
                        Some(frozen) => frozen.checked_add(amount)?,
                        None => amount,
                    });
                }
                _ => {
                    return Err(StateError::Blocked {
                        id: block.id,
                        scope: block.scope,
                        action,
                    });
                }
            }
        }

        Ok(frozen)
    }

    /// Moves the account to its next lifecycle state. Fails if the current state does not allow `step`. Closing also
    /// fails if a block applies on `day`, the balance is not zero, or items are pending.
    pub fn transition(
        &mut self,
        step: LifecycleTransition,
        position: AccountPosition,
        day: Date,
    ) -> Result<(), StateError> {
        let next = match (self.lifecycle, step) {
            (Lifecycle::Pending, LifecycleTransition::Release)
            | (Lifecycle::Dormant, LifecycleTransition::Revive)
            | (Lifecycle::Closing, LifecycleTransition::WithdrawNotice) => Lifecycle::Active,
            (Lifecycle::Active, LifecycleTransition::FallDormant) => Lifecycle::Dormant,
            (Lifecycle::Active | Lifecycle::Dormant, LifecycleTransition::GiveNotice) => {
                Lifecycle::Closing
            }
            (Lifecycle::Pending | Lifecycle::Closing, LifecycleTransition::Close) => {
                Lifecycle::Closed
            }
            (lifecycle, step) => return Err(StateError::InvalidTransition(lifecycle, step)),
        };

        if next == Lifecycle::Closed {
            if let Some(block) = self.blocks.iter().find(|block| block.is_effective_on(day)) {
                return Err(StateError::StillBlocked(block.id));
            }
            if position.balance.minor != 0 {
                return Err(StateError::NonZeroBalance(position.balance));
            }
            if position.has_pending_items {
                return Err(StateError::PendingItems);
            }
        }

        self.lifecycle = next;
        Ok(())
    }

    /// Adds a block to the account. Fails if the account is closed or has [`BLOCKS_MAX`] blocks, or if the block's ID,
    /// note, amount or dates are invalid. An authority's block must end within a year.
    pub fn block(&mut self, block: Block) -> Result<(), StateError> {
        let invalid = |reason| Err(StateError::InvalidBlock(reason));
        if self.lifecycle == Lifecycle::Closed {
            return invalid("a closed account cannot be blocked");
        }
        if self.blocks.iter().any(|other| other.id == block.id) {
            return invalid("duplicate block ID");
        }
        if self.blocks.len() >= BLOCKS_MAX {
            return invalid("the account has the maximum number of blocks");
        }

        let note = block.note.trim();
        if note.is_empty() || note.chars().count() > NAME_CHARS_MAX {
            return invalid("the block note must have 1 to 140 characters");
        }
        if block.amount.is_some() && block.scope != BlockScope::Debits {
            return invalid("only a debit block can have an amount");
        }
        if block.amount.is_some_and(|amount| amount.minor <= 0) {
            return invalid("the block amount must be positive");
        }

        match block.until {
            Some(until) if until < block.from => {
                return invalid("the block's end date precedes its start date");
            }
            Some(until)
                if block.reason == BlockReason::Authority
                    && (until - block.from).get_days() >= FREEZE_DAYS_MAX =>
            {
                return invalid("a legal freeze cannot exceed one year; renew it instead");
            }
            None if block.reason == BlockReason::Authority => {
                return invalid("a legal freeze requires an end date");
            }
            _ => {}
        }

        self.blocks.push(block);
        Ok(())
    }

    /// Removes the block with this ID from the account, and returns it. Fails if there is no such block, or if `by` is
    /// not the block's originator.
    pub fn lift(&mut self, id: u32, by: BlockReason) -> Result<Block, StateError> {
        let at = self
            .blocks
            .iter()
            .position(|block| block.id == id)
            .ok_or(StateError::BlockNotFound(id))?;
        if self.blocks[at].reason != by {
            return Err(StateError::InvalidBlock(
                "only the originator can lift a block",
            ));
        }

        Ok(self.blocks.remove(at))
    }

    /// True if an active account should become dormant on `day`, because at least [`DORMANT_AFTER_DAYS`] days have
    /// passed since its last movement.
    pub fn is_idle(&self, last_movement: Date, day: Date) -> bool {
        self.lifecycle == Lifecycle::Active
            && (day - last_movement).get_days() >= DORMANT_AFTER_DAYS
    }
}
