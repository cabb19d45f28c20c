//! What a sequence needs of the application under test.

use dujiang_types::SlotRange;

use super::step::Write;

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
