//! The steps, faults and writes that a sequence consists of.

use std::ops::Range;

use dujiang_api::unit::migration::Migration;
use dujiang_types::Slot;
use jiff::Timestamp;

/// The slots that hold test data. The last unit may also own all higher slots.
pub const SLOTS: Range<u16> = 0..8;
/// The number that is added to a sequence's migration numbers, which leaves the lower versions to the application's own
/// migrations.
const MIGRATION_VERSION_BASE: i64 = 1_000;

pub(super) fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

/// The migration with a number from 1, which creates the table `migrated_NUMBER`.
pub(super) fn migration(number: u16) -> Migration {
    Migration {
        version: MIGRATION_VERSION_BASE + i64::from(number),
        sql: format!("CREATE TABLE migrated_{number} (id integer PRIMARY KEY)"),
    }
}

/// A request that leaves a row in each of its slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Write {
    /// The write's idempotency key, counted from 1.
    pub id: u32,
    /// The slot to which the request is sent.
    pub from: u16,
    /// The slot that receives the write's message. Equal to `from` if the application sends no messages.
    pub to: u16,
}

/// A time to which a sequence may restore. No write was in flight at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorePoint {
    /// The number of steps that were completed before this restore point.
    pub after_step: usize,
    /// The time on the platform's clock.
    pub time: Timestamp,
}

/// One step of a sequence. A step identifies a unit by one of the slots that the unit owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Retries every earlier write. New writes follow each step.
    Write,
    /// Moves a unit.
    Move(u16),
    /// Makes a unit's primary fail.
    Failover(u16),
    /// Splits the unit that owns this slot: the slot and all higher slots of that unit go to a new unit.
    Split(u16),
    /// Upgrades a unit to the next major version.
    Upgrade(u16),
    /// Rolls a unit's upgrade back.
    Rollback(u16),
    /// Finalizes a unit's upgrade or its rollback.
    Finalize(u16),
    /// Applies the migrations up to this number to all units.
    Migrate(u16),
    /// Backs up all units.
    Backup,
    /// Restores all units.
    Restore(RestorePoint),
    /// Restores one unit.
    RestoreUnit(u16, RestorePoint),
    /// Stops the platform cleanly, and starts it.
    Stop,
    /// Destroys everything except the backup repository and the keys, starts a new platform from the first manifest,
    /// and restores the application. Without a restore point, restores to the end of the WAL archive.
    RestorePlatform(Option<RestorePoint>),
}

impl Step {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Write => "write",
            Self::Move(_) => "move",
            Self::Failover(_) => "failover",
            Self::Split(_) => "split",
            Self::Upgrade(_) => "upgrade",
            Self::Rollback(_) => "rollback",
            Self::Finalize(_) => "finalize",
            Self::Migrate(_) => "migrate",
            Self::Backup => "backup",
            Self::Restore(_) => "restore",
            Self::RestoreUnit(..) => "restore unit",
            Self::Stop => "stop",
            Self::RestorePlatform(_) => "restore platform",
        }
    }

    /// Whether the step copies a database, and so may fail for lack of space.
    pub(super) fn needs_space(self) -> bool {
        matches!(
            self,
            Self::Split(_)
                | Self::Upgrade(_)
                | Self::Rollback(_)
                | Self::Backup
                | Self::Restore(_)
                | Self::RestoreUnit(..)
        )
    }
}

/// A fault that lasts for one step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A host with a replica of every unit has no free space.
    FullDisk,
    /// The backup repository has no free space.
    FullRepository,
}
