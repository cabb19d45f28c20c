//! Operations: everything that takes more than one step, with its steps as evidence.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::drill::Drill;
use crate::exposure::Missing;
use crate::{DcId, Epoch, Kind, Resource, Revision, UnitId};

/// An operation's record.
pub type Operation = Resource<OperationSpec, OperationStatus>;

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OperationSpec {
    /// The work.
    pub work: Work,
    /// Who asked for it: a person's name, or the controller's.
    pub asked_by: String,
}

/// Kinds of work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "name", rename_all = "lowercase")]
pub enum Work {
    /// Change a unit's home in order.
    Move {
        /// The unit.
        unit: UnitId,
        /// Its new home.
        to: DcId,
    },
    /// Change a unit's home because the old one is gone.
    Failover {
        /// The unit.
        unit: UnitId,
        /// Its home before.
        from: DcId,
    },
    /// Promote a replica although it cannot be proven that it holds every acknowledged commit. Needs two operators.
    #[serde(rename = "force-promote")]
    ForcePromote {
        /// The unit.
        unit: UnitId,
        /// The data center whose replica is to be promoted.
        to: DcId,
    },
    /// Have a unit's home acknowledge although no other replica has what it acknowledges. Needs two operators.
    #[serde(rename = "run-alone")]
    RunAlone {
        /// The unit.
        unit: UnitId,
    },
    /// Put the control store back from a backup.
    Restore {
        /// When the backup was taken.
        #[schema(value_type = String, format = DateTime)]
        taken_at: Timestamp,
        /// The revision it was taken at.
        revision: Revision,
    },
    /// Re-form the control store from the one member of it that is left.
    Recover {
        /// The site of that member.
        from: DcId,
    },
    /// Change who may work on the platform. Needs two people.
    #[serde(rename = "change-user")]
    ChangeUser {
        /// The name the user signs in with.
        user: String,
        /// What becomes of them.
        change: UserChange,
    },
    /// Delete a record. Needs two people.
    Delete {
        /// Its kind.
        kind: Kind,
        /// Its name.
        object: String,
    },
    /// Let a machine become a data center's agent by a token. Needs two people.
    Join {
        /// The data center.
        dc: DcId,
        /// The token's name.
        token: String,
    },
    /// Find out what customers notice of a fault, or of moves. Needs two people where the manifest says so.
    Drill(Drill),
}

/// What becomes of somebody who may work on the platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "to", rename_all = "kebab-case")]
pub enum UserChange {
    /// There shall be such a user.
    Set {
        /// There is none yet.
        new: bool,
        /// The name people read.
        display: String,
        /// Their roles, as policies name them.
        roles: BTreeSet<String>,
        /// May not sign in.
        disabled: bool,
        /// A program, which has tokens and no password.
        service: bool,
        /// What they were when it was asked for, unless they are new: it is not done to who is something else by now.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        was: Option<Standing>,
    },
    /// Everything they sign in with is replaced by a one-time password.
    Reset,
    /// There is no such user any more.
    Delete,
}

/// What somebody may do at a moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Standing {
    /// Their roles, as policies name them.
    pub roles: BTreeSet<String>,
    /// May not sign in.
    pub disabled: bool,
}

impl Work {
    /// The unit it is about, if it is about one.
    pub fn unit(&self) -> Option<&UnitId> {
        match self {
            Self::Move { unit, .. }
            | Self::Failover { unit, .. }
            | Self::ForcePromote { unit, .. }
            | Self::RunAlone { unit } => Some(unit),
            Self::Restore { .. }
            | Self::Recover { .. }
            | Self::ChangeUser { .. }
            | Self::Delete { .. }
            | Self::Join { .. }
            | Self::Drill(_) => None,
        }
    }
}

/// How far an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum OperationState {
    /// Waits for the approval of a second person.
    Awaiting,
    /// Not begun.
    Pending,
    /// At work.
    Running,
    /// Done.
    Succeeded,
    /// Not done; the last step says why. The unit is as it was, or is being recovered by a failover.
    Failed,
}

/// What is known of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationStatus {
    /// How far it is.
    pub state: OperationState,
    /// What happened, oldest first.
    pub steps: Vec<Step>,
    /// The approval it needs, or had; `None` for work that needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<Approval>,
}

/// The approval of a second person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Approval {
    /// What may be missing in a unit's database, as it was known when the work was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<Missing>,
    /// Until when it may be given (wall clock).
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
    /// Who gave it; never who asked for the work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// An operation, and what is told only once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OperationReply {
    /// The operation.
    #[serde(flatten)]
    pub operation: Operation,
    /// Half of a user's one-time password: one is told to who asks, the other one to who approves, so that neither can sign
    /// in as that user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub half_password: Option<String>,
}

/// One step of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Step {
    /// Phase of the unit that was entered, or `requested`, `refused`, `done`; of a drill what it has come to.
    pub name: String,
    /// When (wall clock, for people).
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The unit's epoch at that moment.
    pub epoch: Epoch,
    /// Why, in one sentence.
    pub reason: String,
    /// What the safety rules said that it was decided by.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Verdict>,
}

/// How an operation goes on that the control plane does not carry out itself: a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Advance {
    /// How far it is by now: running, or over.
    pub state: OperationState,
    /// What has happened.
    pub step: Step,
}

/// What a safety rule said at a moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Verdict {
    /// The rule's name.
    pub name: String,
    /// True if it allowed what was decided, false if it spoke against it. `None`: it was not asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holds: Option<bool>,
    /// True if the rule was evaluated and could be neither proven nor refuted; `holds` is then `None`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unknown: bool,
    /// What it looked at, or why it was not asked.
    pub detail: String,
}
