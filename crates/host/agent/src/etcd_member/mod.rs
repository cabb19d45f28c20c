//! Runs the host's share of a replicated control plane: an etcd member and, unless it is a witness, a control server.
//!
//! The agent adds its own member to the cluster, and keeps it stopped while the store may have been replaced elsewhere.

mod ca_restart;
mod directory;
mod fence;
mod handle;
mod peers;
mod processes;
mod reconciler;

pub use directory::{MemberDir, MemberRecord, Stage, enroll, found};
pub use fence::CONFIRMATION_TTL;
pub(crate) use handle::MemberHandle;
pub(crate) use peers::MEMBER_PATH;
pub use peers::Peers;
pub use processes::{client_url, etcd_program, peer_url};
pub(crate) use reconciler::Member;
