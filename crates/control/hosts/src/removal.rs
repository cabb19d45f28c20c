//! Refuses the removal of a host on which a durable cache still depends.
//!
//! A drained host can have such data, for example if a suspended application was undeleted after the drain.

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::error::{ApiResult, rejected};

use crate::placement::needs_cache_host;

pub(crate) struct KeepCacheHost;

impl AdmissionStep for KeepCacheHost {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        if request.kind.info.kind != HostSpec::KIND || request.new.is_some() {
            return Ok(());
        }

        let host = request.name;
        for cache in context.reader.list::<DurableCacheSpec>() {
            if let Some(application) = context.reader.get::<ApplicationSpec>(cache.id())
                && needs_cache_host(application, &cache.status, host)
            {
                return Err(rejected(format!(
                    "{host} still has data of the durable cache of {}; run `dujiang host drain {host}` first",
                    application.path()
                )));
            }
        }
        Ok(())
    }
}
