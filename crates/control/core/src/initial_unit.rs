//! The unit that the platform creates for an application with `database: true`.

use std::collections::BTreeMap;

use dujiang_types::{AppId, SlotRange};

use dujiang_api::application::Application;
use dujiang_api::unit::{BUFFERS_MB_DEFAULT, FailoverPolicy, UnitSpec};

/// The spec of an application's first unit, with all slots and a replica in each of the application's data centers.
/// `None` if the application asks for no database, or has no data center.
pub fn initial_unit(application: &Application) -> Option<UnitSpec> {
    let spec = &application.spec;
    if !spec.database {
        return None;
    }

    Some(UnitSpec {
        application: AppId::new(application.id()).ok()?,
        home: spec.data_centers.first()?.clone(),
        replicas: spec.data_centers.clone(),
        slots: vec![SlotRange::ALL],
        durability: spec.database_options.initial_durability(),
        failure_domain: None,
        failover: FailoverPolicy::default(),
        port: None,
        buffers_mb: BUFFERS_MB_DEFAULT,
        memory_mib: None,
        version: None,
        parameters: BTreeMap::new(),
        backup_repository: None,
    })
}
