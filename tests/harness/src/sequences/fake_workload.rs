//! The fake host's model application as a workload.

use dujiang_api::postgres::parameters::major_version;

use super::step::{Write, slot};
use super::workload::{UnitData, Workload};
use crate::host_model::{VERSIONS, World};

impl Workload for World {
    fn sends_messages(&self) -> bool {
        true
    }

    fn write(&mut self, writes: &[Write]) -> Vec<u64> {
        writes
            .iter()
            .map(|write| {
                self.state()
                    .request(write.id, slot(write.from), slot(write.to))
                    .unwrap()
            })
            .collect()
    }

    fn retry(&mut self, writes: &[Write]) -> Vec<bool> {
        writes
            .iter()
            .map(|write| {
                self.state()
                    .request(write.id, slot(write.from), slot(write.to))
                    .is_ok()
            })
            .collect()
    }

    fn read(&mut self) -> Vec<UnitData> {
        let state = self.state();
        let mut all = Vec::new();
        for (id, unit) in state
            .units
            .iter()
            .filter(|(_, unit)| !unit.spec.slots.is_empty())
        {
            let database = &state.databases[id];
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
