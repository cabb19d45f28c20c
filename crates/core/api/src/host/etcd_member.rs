//! The state of a host's etcd member, as its agent observes it.
//!
//! Every restore or recovery starts a new *generation* of the control store, which is a new etcd cluster. Members of an
//! earlier generation may still have a quorum among themselves, so their agents keep them stopped.

use std::fmt;
use std::net::IpAddr;

use dujiang_types::Revision;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::host::HostSpec;

/// The state of a host's member of the etcd cluster that holds the control store, such as voting, joining or
/// unavailable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// The member votes, and has just served a linearizable read.
    Voting,
    /// The member is being added, or is catching up as a learner.
    Joining,
    /// The member is started but serves no reads, because there is no quorum or etcd fails.
    Unavailable,
    /// The agent keeps the etcd member stopped until all other control hosts confirm that they have not restored or
    /// recovered the control store meanwhile.
    Fenced,
    /// The member's data is missing, so the member needs a repair.
    NoData,
    /// The member's agent is not reporting, or has only just started.
    #[default]
    Unknown,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// An agent's report about its etcd member, to the control servers and to the other members' agents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberReport {
    /// The state of the etcd member.
    pub state: MemberState,
    /// The first revision of the latest store that the host knows; 0 until the first restore or recovery.
    pub generation: Revision,
    /// Milliseconds since `generation` was last confirmed to be the latest store generation; `None` if it is not
    /// confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_age_ms: Option<u64>,
    /// The reason why the member does not vote, with the remedy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The last use of `dujiang store resume`, by which an operator let the fenced member start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed: Option<Resumption>,
}

/// The record that an operator ran `dujiang store resume`, which lets a host's etcd member start although the other
/// control hosts have not confirmed that its data is current.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Resumption {
    /// The name of the operator who ran `dujiang store resume`, as the operator's certificate gives it.
    pub operator: String,
    /// When the agent acted on the command.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

impl MemberReport {
    /// The status to show for a host's etcd member. `reported` is the agent's fresh report, without which the state is
    /// `Unknown`. Returns `None` if the host runs no etcd member.
    pub fn of(host: &HostSpec, reported: Option<&Self>) -> Option<Self> {
        host.is_store_member()
            .then(|| reported.cloned().unwrap_or_default())
    }

    /// Whether the member counts toward the quorum now.
    pub fn is_voting(&self) -> bool {
        self.state == MemberState::Voting
    }
}

/// One entry in the member list of an etcd cluster: a server that votes, or a learner that only replicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    /// etcd's identifier, which is new each time a member is added.
    pub id: u64,
    /// The member's name in the etcd cluster, which is empty until the member has started.
    pub name: String,
    /// The IP address in the member's peer URL.
    pub address: IpAddr,
    /// Whether the member is a learner, which replicates without voting.
    pub is_learner: bool,
}
