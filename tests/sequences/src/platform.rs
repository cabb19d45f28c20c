//! What a sequence needs of the platform and of the application under test.

use dujiang_types::SlotRange;
use jiff::Timestamp;

use crate::step::{Fault, Step, Write};

/// The platform's reason for rejecting a step or for its failure. The step must then have changed no data.
pub type Refusal = Box<dyn std::error::Error + Send + Sync>;

/// What was read from the primary of a unit that has slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitData {
    /// The slots according to the platform.
    pub slots: Vec<SlotRange>,
    /// The slot and the write's ID of every row, also of slots that the unit does not own.
    pub rows: Vec<(u16, u32)>,
    /// How many of the sequence's migrations it has.
    pub migrations: u16,
    /// Whether it runs the later major version.
    pub is_upgraded: bool,
}

/// An application, as its clients and its DBA see it.
pub trait Workload {
    /// Whether its writes span units, and it has the hooks to reconcile them.
    fn sends_messages(&self) -> bool;

    /// Performs writes, which must be acknowledged, and waits for their messages. Returns the identifier that each was issued.
    fn write(&mut self, writes: &[Write]) -> Vec<u64>;

    /// Sends writes again with their idempotency keys. Returns whether each was acknowledged.
    fn retry(&mut self, writes: &[Write]) -> Vec<bool>;

    /// Reads all units.
    fn read(&mut self) -> Vec<UnitData>;

    /// Runs the application's own checks, which must pass.
    fn audit(&mut self) {}
}

/// A platform with one application.
pub trait Platform {
    /// The application.
    fn workload(&mut self) -> &mut dyn Workload;

    /// Performs a step. Whatever its outcome, returns when status says that all units serve.
    fn perform(&mut self, step: Step) -> Result<(), Refusal>;

    /// The present time, once the first backup of every unit precedes it.
    fn restorable_time(&mut self) -> Timestamp;

    /// Waits until status says that the repository has every commit so far.
    fn await_archived(&mut self);

    /// Waits until status says that backups fail.
    fn await_backup_failure(&mut self);

    /// Starts a fault, or ends the current one.
    fn set_fault(&mut self, fault: Option<Fault>);
}
