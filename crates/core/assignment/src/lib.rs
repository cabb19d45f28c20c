//! Defines what a host runs: the host's [`Assignment`], the [`Task`]s in the assignment, and the placement of
//! application instances.
//!
//! A host watches its assignment and answers with two reports. The small `AgentReport` renews leases. The
//! [`WorkReport`] carries everything that can be large or slow, so that such data never delays a renewal.

mod assignment;
pub mod cache_failover;
mod derived;
pub mod member_placement;
pub mod member_task;
pub mod placement;
mod receiver;
pub mod singleton_failover;
pub mod singleton_peers;

mod storage;
mod task;
pub mod volume_task;

pub use assignment::{
    Assignment, AssignmentPatch, PATCH_EVENT, PlatformSummary, SNAPSHOT_EVENT, Section,
    SectionPatch, SharedDocuments, replacement,
};
pub use derived::{PodQuota, ScrapeJob, ScrapeTarget, UnitSummary};
pub use receiver::AssignmentReceiver;
pub use storage::{
    AssignedBucket, BucketReport, StorageAssignment, StorageReport, VolumeState, bucket_name,
};
pub use task::{Task, TaskState, Work, WorkReport};
