//! The admission step for catalog, placement and quota.

use std::sync::LazyLock;

use dujiang_api::platform::ApplicationSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _, Registry};
use dujiang_apiserver::App;
use dujiang_apiserver::admission::{AdmissionRequest, AdmissionStep};
use dujiang_apiserver::approval::Requirement;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_iaas::kinds::{ImageSpec, PoolSpec, PriceListSpec};
use dujiang_iaas::{Inventory, admission};
use dujiang_store::resources;
use dujiang_types::Code;
use uuid::Uuid;

use crate::inventory::inventory_for;

static KINDS: LazyLock<Registry> = LazyLock::new(dujiang_iaas::kinds::registry);

/// Whether a resource defines one of the application's scopes. The built-in ones usually have none.
async fn may_have_quota(app: &App, application: Option<&Document>) -> ApiResult<bool> {
    let Some(application) = application else {
        return Ok(false);
    };

    let keys: Vec<String> = application
        .scope()
        .lineage()
        .filter_map(|scope| scope.key())
        .collect();
    for key in keys {
        if app.store().get(&key).await?.is_some() {
            return Ok(true);
        }
    }

    Ok(false)
}

/// After a restore of the control store, a new resource must not get an address until those of its pool's orphans are known.
fn require_known_addresses(app: &App, inventory: &Inventory, new: &Document) -> ApiResult<()> {
    let has_address =
        new.status["address"].is_string() || new.status["external_address"].is_string();
    let pool = new.status["pool"]
        .as_str()
        .and_then(|name| inventory.pools.get(name));
    let restored_at = app.cache().restored.as_ref().map(|restored| restored.at);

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

pub(crate) struct CloudAdmission;

impl AdmissionStep for CloudAdmission {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let is_concerned = match request.kind.info.plural.as_str() {
            UnitSpec::PLURAL => request.old.is_none(),
            ApplicationSpec::PLURAL => may_have_quota(app, request.new.as_ref()).await?,
            PoolSpec::PLURAL | ImageSpec::PLURAL | PriceListSpec::PLURAL => true,
            plural => request.kind.access.is_tenant_owned() && KINDS.get(plural).is_some(),
        };
        let inventory = match request.new.as_ref().or(request.old.as_ref()) {
            Some(resource) if is_concerned => inventory_for(app, resource).await?,
            _ => return Ok(()),
        };

        match (request.new.take(), &request.old) {
            (Some(new), old) => {
                let mut new_uid = || Uuid::new_v4().to_string();
                let admitted =
                    admission::admit(&inventory, &new, old.as_ref(), app.now(), &mut new_uid);
                let admitted = admitted.map_err(ApiError)?;

                if old.is_none() {
                    require_known_addresses(app, &inventory, &admitted.document)?;
                }
                for document in &admitted.created {
                    require_known_addresses(app, &inventory, document)?;
                    let key = app
                        .kinds
                        .find(&document.kind)
                        .map(|kind| kind.key(document.id()))
                        .unwrap_or_default();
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
                admission::admit_deletion(&inventory, old, app.now()).map_err(ApiError)?;
            }
            (None, None) => {}
        }

        Ok(())
    }
}
