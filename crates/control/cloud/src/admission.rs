//! The admission step for catalog, placement and quota.

use std::sync::LazyLock;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _, Object, Registry};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_iaas::kinds::{ImageSpec, PoolSpec, PriceListSpec};
use dujiang_iaas::{Inventory, admission};
use dujiang_store::resources;
use dujiang_types::Code;
use serde_json::Value;
use uuid::Uuid;

use crate::inventory::inventory_for;

static KINDS: LazyLock<Registry> = LazyLock::new(dujiang_iaas::kinds::registry);

/// Whether a quota could apply to the application: true if its environment, project or tenant exists as a stored
/// resource. Built-in scopes usually have no such resource.
fn may_have_quota(reader: &Reader, application: Option<&Document>) -> bool {
    let Some(application) = application else {
        return false;
    };

    let mut keys = application
        .scope()
        .lineage()
        .filter_map(|scope| scope.key());
    keys.any(|key| reader.record(&key).is_some())
}

/// Rejects a new resource that has an address, if its pool has not been inspected since the control store was restored.
/// Until then, the address could still belong to an orphan in the pool.
fn require_known_addresses(
    reader: &Reader,
    inventory: &Inventory,
    new: &Document,
) -> ApiResult<()> {
    let has_address =
        new.status["address"].is_string() || new.status["external_address"].is_string();
    let pool = new.status["pool"]
        .as_str()
        .and_then(|name| inventory.pools.get(name));
    let restored_at = reader.restored().map(|restored| restored.at);

    match pool {
        Some(pool) if has_address && pool.status.observed_restore != restored_at => {
            let detail = format!(
                "pool {} has not been checked since the restore of the control store; try again later",
                pool.name()
            );
            Err(ApiError::new(Code::NoCapacity, detail))
        }
        _ => Ok(()),
    }
}

/// Whether a write creates a pool without a declared protection, or removes the declaration. A pool of an earlier
/// version has no declaration, and can still be changed.
fn omits_protection(new: &Value, old: Option<&Value>) -> bool {
    new["protection"].is_null() && old.is_none_or(|old| !old["protection"].is_null())
}

/// Rejects a write that would bring a pool without a declared protection into production.
fn require_protection(reader: &Reader, request: &AdmissionRequest<'_>) -> ApiResult<()> {
    let Some(new) = &request.new else {
        return Ok(());
    };
    let old = request.old.as_ref().map(|old| &old.spec);

    let undeclared = match request.kind.info.plural.as_str() {
        PoolSpec::PLURAL if omits_protection(&new.spec, old) && reader.settings().production => {
            Some(new.name())
        }
        SettingsSpec::PLURAL if new.spec["production"] == true && !reader.settings().production => {
            let mut pools = reader.list::<PoolSpec>();
            let pool = pools.find(|pool| pool.spec.protection.is_none());
            pool.map(Object::name)
        }
        _ => None,
    };
    let Some(name) = undeclared else {
        return Ok(());
    };

    let detail = format!(
        "Dujiang does not encrypt the disks and the traffic of pool {name}; for production, set the pool's `protection.disks` and `protection.underlay` to `encrypted` if you encrypt them, or to `physical` if only physical access control protects them"
    );
    Err(ApiError::new(Code::Rejected, detail))
}

pub(crate) struct CloudAdmission;

impl AdmissionStep for CloudAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let reader = &context.reader;
        require_protection(reader, request)?;

        let is_concerned = match request.kind.info.plural.as_str() {
            UnitSpec::PLURAL => request.old.is_none(),
            ApplicationSpec::PLURAL => may_have_quota(reader, request.new.as_ref()),
            PoolSpec::PLURAL | ImageSpec::PLURAL | PriceListSpec::PLURAL => true,
            plural => request.kind.access.is_tenant_owned() && KINDS.get(plural).is_some(),
        };
        let inventory = match request.new.as_ref().or(request.old.as_ref()) {
            Some(resource) if is_concerned => inventory_for(reader, resource),
            _ => return Ok(()),
        };

        match (request.new.take(), &request.old) {
            (Some(new), old) => {
                let mut new_uid = || Uuid::new_v4().to_string();
                let admitted =
                    admission::admit(&inventory, &new, old.as_ref(), context.now(), &mut new_uid);
                let admitted = admitted.map_err(ApiError)?;

                if old.is_none() {
                    require_known_addresses(reader, &inventory, &admitted.document)?;
                }
                for document in &admitted.created {
                    require_known_addresses(reader, &inventory, document)?;
                    let key = context
                        .kinds()
                        .find(&document.kind)
                        .map_or_default(|kind| kind.key(document.id()));
                    let txn =
                        std::mem::take(&mut request.txn).check(&*key, document.metadata.revision);
                    request.txn = txn.put(key, resources::encode(document)?);
                }

                request.new = Some(admitted.document);
                if admitted.crosses_boundary && !request.is_harmless() {
                    request.require(Requirement::UnlessAlone);
                }
            }
            (None, Some(old)) => {
                admission::admit_deletion(&inventory, old, context.now()).map_err(ApiError)?;
            }
            (None, None) => {}
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_pool_of_an_earlier_version_may_lack_its_protection() {
        let silent = json!({"zone": "internal"});
        let declared = json!({"protection": {"disks": "encrypted", "underlay": "physical"}});

        assert!(omits_protection(&silent, None));
        assert!(omits_protection(&silent, Some(&declared)));
        assert!(!omits_protection(&silent, Some(&silent)));
        assert!(!omits_protection(&declared, None));
    }
}
