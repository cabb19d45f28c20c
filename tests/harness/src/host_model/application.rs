//! The model application's requests, and what migrations and transfers do to its data.

use dujiang_api::unit::migration::Migration;
use dujiang_client::tasks::TaskError;
use dujiang_database::schema::checksum;
use dujiang_types::{Slot, UnitId};

use super::content::{Row, contains};
use super::injected_bug::InjectedBug;
use super::world::{WorldState, require};

impl WorldState {
    /// The unit to which a gateway sends the requests for `slot`. Fails if that unit does not serve, or its fence does
    /// not admit the slot.
    fn route(&self, slot: Slot) -> Result<UnitId, TaskError> {
        let owner = self.units.iter().find(|(_, unit)| unit.spec.owns(slot));
        let (id, unit) = owner.ok_or("no unit owns the slot")?;
        require(!unit.status.holds(), "the unit does not serve")?;

        let fence = self.databases[id].fence.as_ref();
        let is_admitted = fence.is_none_or(|fence| contains(&fence.admitted, slot));
        require(is_admitted, "the fence does not admit the slot")?;

        Ok(id.clone())
    }

    /// Performs a write that adds one row in the slot `from` and one in the slot `to`, unless the idempotency key
    /// `write` was already used. Returns the last identifier that the unit of `from` has issued.
    pub fn request(&mut self, write: u32, from: Slot, to: Slot) -> Result<u64, TaskError> {
        let sender = self.route(from)?;
        let receiver = self.route(to)?;
        let at = self.now();

        let content = &mut self.database(&sender).content;
        if content.has(write, from) {
            return Ok(content.sequence);
        }
        require(
            !content.discarded.contains(&write),
            "a restore has discarded the key",
        )?;
        content.sequence += 1;
        let identifier = content.sequence;

        let row = Row {
            write,
            slot: from,
            peer: to,
            at,
        };
        for (id, side) in [(sender, row), (receiver, row.other_side())] {
            self.database(&id).content.rows.push(side);
            self.commit(&id);
        }

        Ok(identifier)
    }

    /// Records a migration as applied.
    pub(super) fn migrate(&mut self, id: &UnitId, migration: &Migration) {
        let applied = &mut self.database(id).schema.applied;
        applied.insert(migration.version, checksum(migration));
        self.commit(id);
    }

    /// Copies the database of `source` into `target`, and subscribes `target` to later changes.
    pub(super) fn copy(&mut self, source: &UnitId, target: &UnitId) -> Result<(), TaskError> {
        self.check_disk()?;

        let schema = self.database(source).schema.clone();
        let database = self.database(target);
        database.schema = schema;
        database.is_subscribed = true;

        self.catch_up(source, target);
        Ok(())
    }

    /// Applies the commits of `source` to `target`. If the subscription has ended, applies nothing and reports no
    /// error.
    pub(super) fn catch_up(&mut self, source: &UnitId, target: &UnitId) {
        if self.database(target).is_subscribed {
            let content = self.database(source).content.clone();
            self.database(target).content = content;
            self.commit(target);
        }
    }

    /// Applies the last commits of `source`, and ends the subscription.
    pub(super) fn take_over(&mut self, source: &UnitId, target: &UnitId, is_split: bool) {
        self.catch_up(source, target);

        let database = self.database(target);
        database.is_subscribed = false;
        database.fence.get_or_insert_default().needs_cleanup = is_split;
    }

    /// Deletes the rows that a unit no longer owns after a split, if the unit's fence says that a cleanup is needed.
    pub(super) fn clean_up(&mut self, id: &UnitId) {
        let keeps_rows = self.bug == Some(InjectedBug::SkipsSplitHooks);
        let database = self.database(id);
        if let Some(fence) = database.fence.as_mut().filter(|fence| fence.needs_cleanup) {
            if !keeps_rows {
                database.content.narrow(&fence.owned);
            }
            fence.needs_cleanup = false;
            self.commit(id);
        }
    }
}
