//! The admission step for catalog, placement and quota.

use std::sync::LazyLock;

use dujiang_api::platform::ApplicationSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _, Registry};
use dujiang_apiserver::App;
use dujiang_apiserver::admission::{AdmissionRequest, AdmissionStep};
use dujiang_apiserver::approval::Requirement;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_iaas::admission;
use dujiang_iaas::kinds::{ImageSpec, PoolSpec, PriceListSpec};
use dujiang_store::resources;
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

                for document in &admitted.created {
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
