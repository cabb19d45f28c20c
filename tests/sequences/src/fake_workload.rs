//! The fake host's model application as a workload.

use dujiang_api::parameters::major_version;
use dujiang_fleet::{VERSIONS, World, WorldState};

use crate::platform::{UnitData, Workload};
use crate::step::{Write, slot};

impl Workload for WorldState {
    fn sends_messages(&self) -> bool {
        true
    }

    fn write(&mut self, writes: &[Write]) -> Vec<u64> {
        writes
            .iter()
            .map(|write| {
                self.request(write.id, slot(write.from), slot(write.to))
                    .unwrap()
            })
            .collect()
    }

    fn retry(&mut self, writes: &[Write]) -> Vec<bool> {
        writes
            .iter()
            .map(|write| {
                self.request(write.id, slot(write.from), slot(write.to))
                    .is_ok()
            })
            .collect()
    }

    fn read(&mut self) -> Vec<UnitData> {
        let mut all = Vec::new();
        for (id, unit) in self
            .units
            .iter()
            .filter(|(_, unit)| !unit.spec.slots.is_empty())
        {
            let database = &self.databases[id];
            let running = major_version(unit.version().unwrap_or(VERSIONS[0])).ok();
            assert_eq!(
                database.major_version, running,
                "{id} cannot start on its files"
            );

            all.push(UnitData {
                slots: unit.spec.slots.clone(),
                rows: database
                    .content
                    .rows
                    .iter()
                    .map(|row| (row.slot.get(), row.write))
                    .collect(),
                migrations: database.schema.applied.len().try_into().unwrap(),
                is_upgraded: running != major_version(VERSIONS[0]).ok(),
            });
        }

        all
    }
}

impl Workload for World {
    fn sends_messages(&self) -> bool {
        self.state().sends_messages()
    }

    fn write(&mut self, writes: &[Write]) -> Vec<u64> {
        self.state().write(writes)
    }

    fn retry(&mut self, writes: &[Write]) -> Vec<bool> {
        self.state().retry(writes)
    }

    fn read(&mut self) -> Vec<UnitData> {
        self.state().read()
    }
}
