//! Lists the objects to reconcile with their inputs, and dispatches to the reconciler of each kind.

mod context;
mod machine;
mod network;
mod pool;
mod scope;
mod storage;

use std::sync::Arc;

use dujiang_api::{Kind, Object, Scope};
use dujiang_apiserver::error::ApiResult;
use dujiang_cluster::Cluster;
use dujiang_iaas::inventory::Table;
use dujiang_iaas::kinds::{
    EnvironmentSpec, ExternalSystemSpec, ImageSpec, MachineSpec, NetworkSpec, PoolSpec,
    ProjectSpec, ProvisionStatus, SnapshotSpec, TenantSpec, VolumeSpec, is_ready, network_of,
};
use dujiang_iaas::{Inventory, flow};

use self::context::Context;
pub(crate) use self::context::Outcome;
pub(crate) use self::storage::{snapshot_name, source_path};

/// The plural and name of an object.
pub(crate) type Key = (&'static str, String);

/// Every object with its pool and a summary of its inputs. The summary omits what its own reconciliation writes, so a
/// failing one backs off.
pub(crate) fn objects(inventory: &Inventory) -> Vec<(Key, String, String)> {
    struct Objects<'a>(&'a Inventory, Vec<(Key, String, String)>);
    impl Objects<'_> {
        fn add<K: Kind>(
            &mut self,
            table: &Table<K>,
            inputs: impl Fn(&Object<K>) -> (String, String),
        ) {
            for (name, object) in table {
                let metadata = &object.metadata;
                let (pool, inputs) = inputs(object);
                let deleted_at = metadata.deleted_at.or(self.0.deleted_at(metadata));
                let inputs = format!(
                    "{} {} {deleted_at:?} {inputs}",
                    metadata.uid, metadata.generation
                );
                self.1.push(((K::PLURAL, name.clone()), pool, inputs));
            }
        }
    }

    let in_pool = |status: &ProvisionStatus, inputs: String| {
        let pool = inventory
            .pools
            .get(&status.pool)
            .map(|pool| (is_ready(&pool.status.conditions), &pool.status.members));
        (status.pool.clone(), format!("{pool:?} {inputs}"))
    };
    let used = |scope: &Scope| (String::new(), format!("{:?}", inventory.used(scope)));
    let mut all = Objects(inventory, Vec::new());
    all.add(&inventory.pools, |pool| {
        (
            pool.name().to_owned(),
            format!("{:?}", inventory.allocated(pool.name())),
        )
    });
    all.add(&inventory.networks, |network| {
        in_pool(
            &network.status,
            format!("{:?}", flow::acl(inventory, network)),
        )
    });
    all.add(&inventory.machines, |machine| {
        let network = inventory
            .networks
            .get(&network_of(machine))
            .map(|network| network.status.provisioned.is_some());
        let volumes = machine::mounts(inventory, machine);
        in_pool(
            &machine.status,
            format!(
                "{network:?} {volumes:?} {:?}",
                machine.status.imported_image
            ),
        )
    });
    all.add(&inventory.volumes, |volume| {
        let machine = volume
            .spec
            .machine()
            .and_then(|name| inventory.machines.get(name));
        in_pool(
            &volume.status,
            format!("{:?}", machine.map(|machine| machine.metadata.revision)),
        )
    });
    all.add(&inventory.snapshots, |snapshot| {
        in_pool(&snapshot.status, String::new())
    });
    all.add(&inventory.images, |_| Default::default());
    all.add(&inventory.external_systems, |_| {
        (ExternalSystemSpec::PLURAL.to_owned(), String::new())
    });
    all.add(&inventory.tenants, |tenant| used(&tenant.inner_scope()));
    all.add(&inventory.projects, |project| used(&project.inner_scope()));
    all.add(&inventory.environments, |environment| {
        used(&environment.inner_scope())
    });

    all.1
}

/// Reconciles one object.
pub(crate) async fn run(
    cluster: Arc<Cluster>,
    inventory: Arc<Inventory>,
    plural: &str,
    id: &str,
) -> ApiResult<Outcome> {
    let ctx = &Context { cluster, inventory };
    macro_rules! dispatch {
        ($($kind:ty, $table:ident => $reconcile:path;)*) => {
            match plural {
                $(<$kind>::PLURAL => match ctx.inventory.$table.get(id) {
                    Some(object) => Box::pin($reconcile(ctx, object)).await,
                    None => Ok(Outcome::Settled),
                },)*
                _ => Ok(Outcome::Settled),
            }
        };
    }

    dispatch! {
        PoolSpec, pools => pool::reconcile;
        ImageSpec, images => pool::reconcile_image;
        NetworkSpec, networks => network::reconcile;
        ExternalSystemSpec, external_systems => network::check_health;
        MachineSpec, machines => machine::reconcile;
        VolumeSpec, volumes => storage::reconcile_volume;
        SnapshotSpec, snapshots => storage::reconcile_snapshot;
        TenantSpec, tenants => scope::update_usage;
        ProjectSpec, projects => scope::update_usage;
        EnvironmentSpec, environments => scope::reconcile_environment;
    }
}
