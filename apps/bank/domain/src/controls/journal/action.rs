//! Journaled business actions: actor, time, object, state before and after, and approver.

use std::fmt;

use jiff::Timestamp;

use super::digest::FieldHasher;

/// Maximum length of an actor, role, action or object name.
pub const FIELD_CHARS_MAX: usize = 140;
/// The maximum size of an object's state before or after a journaled action, in bytes. It is enough for a customer with
/// all its relations.
pub const STATE_BYTES_MAX: usize = 64 << 10;

/// The officer or service account that performed or approved a journaled action, with its role at that time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Actor {
    /// Officer ID or service account name.
    pub id: String,
    /// Role at the time of the action.
    pub role: String,
}

/// The approval of a journaled action by a second person: who approved it, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approval {
    /// The person who approved the action, with their role at that time.
    pub by: Actor,
    /// Approval time.
    pub at: Timestamp,
}

/// A business action to record in the journal.
#[derive(Clone, PartialEq, Eq)]
pub struct JournalAction {
    /// The officer or service account that performed the action.
    pub actor: Actor,
    /// The time at which the action was performed. The journal stores it with microsecond precision.
    pub at: Timestamp,
    /// Action name, such as `account.block`.
    pub name: String,
    /// The type of the object that the action affected, such as `account`.
    pub kind: String,
    /// The ID of the object that the action concerns, such as an account number.
    pub object: String,
    /// The object's state before the action, usually as canonical JSON; `None` if the action created the object.
    pub before: Option<String>,
    /// The object's state after the action; `None` if the action deleted the object.
    pub after: Option<String>,
    /// Approval, if one was required.
    pub approval: Option<Approval>,
}

/// Prints only the size of the snapshots, which contain personal data.
impl fmt::Debug for JournalAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournalAction")
            .field("actor", &self.actor)
            .field("at", &self.at)
            .field("name", &self.name)
            .field("kind", &self.kind)
            .field("object", &self.object)
            .field("before_bytes", &self.before.as_ref().map(String::len))
            .field("after_bytes", &self.after.as_ref().map(String::len))
            .field("approval", &self.approval)
            .finish()
    }
}

/// Errors from appending to the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The named field of the journal action is blank or longer than [`FIELD_CHARS_MAX`] characters.
    #[error("{0} must have 1 to {FIELD_CHARS_MAX} characters")]
    InvalidField(&'static str),
    /// The object's state before or after the action is larger than [`STATE_BYTES_MAX`] bytes.
    #[error("state snapshot exceeds {STATE_BYTES_MAX} bytes")]
    StateTooLarge,
    /// The action names the same person as its actor and as its approver, which is not allowed.
    #[error("self-approval is not allowed")]
    SelfApproval,
    /// No record can be appended, because the journal has reached the highest possible sequence number. A new journal
    /// must be started.
    #[error("the journal is full; start a new one")]
    Full,
}

impl JournalAction {
    pub(super) fn in_microseconds(mut self) -> Self {
        self.at = truncate(self.at);
        if let Some(approval) = &mut self.approval {
            approval.at = truncate(approval.at);
        }
        self
    }

    pub(super) fn check(&self) -> Result<(), AppendError> {
        let check_field = |text: &str, name| {
            let ok = !text.trim().is_empty() && text.chars().count() <= FIELD_CHARS_MAX;
            if ok {
                Ok(())
            } else {
                Err(AppendError::InvalidField(name))
            }
        };
        check_field(&self.actor.id, "actor ID")?;
        check_field(&self.actor.role, "actor role")?;
        check_field(&self.name, "action name")?;
        check_field(&self.kind, "object type")?;
        check_field(&self.object, "object ID")?;

        if [&self.before, &self.after]
            .into_iter()
            .flatten()
            .any(|state| state.len() > STATE_BYTES_MAX)
        {
            return Err(AppendError::StateTooLarge);
        }

        if let Some(approval) = &self.approval {
            check_field(&approval.by.id, "approver ID")?;
            check_field(&approval.by.role, "approver role")?;
            if approval.by.id == self.actor.id {
                return Err(AppendError::SelfApproval);
            }
        }

        Ok(())
    }

    /// Adds every field of the action to the hash of a journal record. The order of the fields is part of the stored
    /// format.
    pub(super) fn encode(&self, fields: FieldHasher) -> FieldHasher {
        let approval = self.approval.as_ref();
        fields
            .text(&self.actor.id)
            .text(&self.actor.role)
            .number(self.at.as_microsecond().into())
            .text(&self.name)
            .text(&self.kind)
            .text(&self.object)
            .optional(self.before.as_deref())
            .optional(self.after.as_deref())
            .optional(approval.map(|approval| approval.by.id.as_str()))
            .optional(approval.map(|approval| approval.by.role.as_str()))
            .number(approval.map_or(0, |approval| approval.at.as_microsecond().into()))
    }
}

/// Drops the fraction of a microsecond from a time, because the database cannot store it and the record's digest must
/// still match after reading.
fn truncate(at: Timestamp) -> Timestamp {
    Timestamp::from_microsecond(at.as_microsecond()).unwrap_or(at)
}
