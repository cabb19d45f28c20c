//! The faults that a run can inject.

use dujiang_api::datacenter::TimingProfile;

use crate::network::Cut;
use crate::state::parts::PartFault;
use crate::topology::{Dc, Proc, ReplicaId};
use crate::trace::Micros;

/// The start or end of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// A process dies (SIGKILL).
    Crash(Proc),
    /// A process is stopped (SIGSTOP) for a duration.
    Freeze(Proc, Micros),
    /// The process continues (SIGCONT).
    Thaw(Proc),
    /// All processes of a machine pause for a duration; its clock keeps running.
    Pause(Dc, Micros),
    /// The machine resumes.
    Resume(Dc),
    /// A data center loses power for a duration.
    PowerOff(Dc, Micros),
    /// The data center has power again.
    PowerOn(Dc),
    /// Links are cut for a duration.
    Cut(Cut, Micros),
    /// The links that were cut work again.
    Reconnect(Cut),
    /// A data center's disk stalls for a duration.
    Stall(Dc, Micros),
    /// A database session is cancelled while its commit waits for standbys.
    Cancel(ReplicaId),
    /// A database loses its replication slot, and removes WAL that its standbys may still need.
    LoseSlot(ReplicaId),
    /// The store is written to a backup.
    Backup,
    /// The control plane crashes, and its store is restored from the last backup.
    Restore,
    /// Every machine and the control plane pause for a duration.
    PauseAll(Micros),
    /// An operator changes the platform's timing profile.
    SetTiming(TimingProfile),
    /// A gateway, an instance or a disk fails.
    Part(PartFault),
    /// The supervisor examines a frozen gateway.
    SampleGateway(Dc),
}
