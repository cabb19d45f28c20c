//! Makes a rotation wait for the hosts, whose agents pass new versions on to instances and caches.

use async_trait::async_trait;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::keys::{KeyConsumer, Stage, pending_hosts};
use dujiang_control_core::operations::Context;
use dujiang_types::keys::{KeyName, RotateKeys};

pub(crate) struct KeyDelivery(pub(crate) KeyName);

#[async_trait]
impl KeyConsumer for KeyDelivery {
    fn key(&self) -> KeyName {
        self.0
    }

    async fn converge(
        &self,
        ctx: &mut Context,
        _: Stage,
        rotation: &RotateKeys,
    ) -> ApiResult<Vec<String>> {
        Ok(pending_hosts(&ctx.cluster, self.0, rotation))
    }
}
