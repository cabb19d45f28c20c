//! Publishes the quota usage of tenants, projects and environments, and expires environments.

use dujiang_api::{Kind, Object};
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::kinds::{EnvironmentSpec, ScopeStatus};

use super::context::{Context, Outcome};

pub(super) async fn update_usage<K>(ctx: &Context, scope: &Object<K>) -> ApiResult<Outcome>
where
    K: Kind<Status = ScopeStatus> + Clone + PartialEq,
{
    let used = ctx.inventory.used(&scope.inner_scope());
    ctx.update(scope, |stored| stored.status.used = used)
        .await
        .map(|()| Outcome::Settled)
}

pub(super) async fn reconcile_environment(
    ctx: &Context,
    environment: &Object<EnvironmentSpec>,
) -> ApiResult<Outcome> {
    let now = ctx.cluster.now();
    let expire = |stored: &mut Object<EnvironmentSpec>| {
        if stored.spec.expires_at.is_some_and(|expiry| expiry <= now) {
            stored.metadata.deleted_at.get_or_insert(now);
        }
    };
    ctx.update(environment, expire).await?;
    update_usage(ctx, environment).await
}
