//! Publishes the quota usage of tenants, projects and environments, and expires and removes environments.

use dujiang_api::{Kind, Object};
use dujiang_apiserver::error::ApiResult;
use dujiang_cache::Transaction;
use dujiang_iaas::Inventory;
use dujiang_iaas::inventory::within;
use dujiang_iaas::kinds::{EnvironmentSpec, ScopeStatus};
use jiff::Timestamp;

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
    let scope = &environment.inner_scope();
    let now = Timestamp::now();
    let expire = |stored: &mut Object<EnvironmentSpec>| {
        if stored.spec.expires_at.is_some_and(|expiry| expiry <= now) {
            stored.metadata.deleted_at.get_or_insert(now);
        }
    };
    ctx.update(environment, expire).await?;
    update_usage(ctx, environment).await?;
    if environment.metadata.deleted_at.is_none() {
        return Ok(Outcome::Settled);
    }

    // The transaction conflicts with a creation that was admitted just before the environment expired.
    if ctx.inventory.contents(scope).is_empty() {
        let remove_if_empty = async {
            let stored = ctx.app.documents(Inventory::KINDS, scope.tenant()).await?;
            if Inventory::of(&stored).contents(scope).is_empty() {
                return ctx.remove(environment).await;
            }
            Ok(Outcome::Waiting)
        };
        return Transaction::new().run(remove_if_empty).await;
    }

    if !ctx.is_expired(&environment.metadata) {
        return Ok(Outcome::Settled);
    }

    // The other kinds have engine objects, and their reconcilers remove them.
    for rule in within(&ctx.inventory.flow_rules, scope)
        .cloned()
        .collect::<Vec<_>>()
    {
        ctx.remove(&rule).await?;
    }

    for system in within(&ctx.inventory.external_systems, scope)
        .cloned()
        .collect::<Vec<_>>()
    {
        ctx.remove(&system).await?;
    }

    Ok(Outcome::Waiting)
}
