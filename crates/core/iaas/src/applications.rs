//! The rules that tie applications and their subscriptions to environments and zones.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::datacenter::{DEV_TEST, DMZ};
use dujiang_api::postgres::options::SIZE_MIB_DEFAULT;
use dujiang_api::traffic::publication::ApiSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_types::{FieldError, Problem};

use crate::inventory::Inventory;
use crate::kinds::EnvironmentSpec;

fn require(is_valid: bool, field: &str, message: &str) -> Result<(), Problem> {
    if is_valid {
        Ok(())
    } else {
        Err(vec![FieldError::new(field, message)].into())
    }
}

/// Checks a written application against its environment, and sets the application's zone label and default database
/// size. For a written environment, checks that an environment with applications does not expire.
pub(crate) fn admit(
    inventory: &Inventory,
    new: &mut Document,
    old: Option<&Document>,
) -> Result<(), Problem> {
    if new.kind == EnvironmentSpec::KIND {
        let is_valid = new.spec["expires_at"].is_null()
            || inventory
                .applications_in(&new.inner_scope())
                .next()
                .is_none();
        return require(
            is_valid,
            "spec.expires_at",
            "an environment with applications cannot expire",
        );
    }

    // The built-in environment is permanent, and its applications need no limits.
    if new.kind != ApplicationSpec::KIND || new.scope().is_built_in() {
        return Ok(());
    }

    let environment = inventory
        .environment_of(new.scope())
        .filter(|environment| environment.metadata.deleted_at.is_none());
    require(
        environment.is_some(),
        "metadata.scope",
        "does not exist; see `dujiang get environments`",
    )?;

    let expires = environment.is_some_and(|environment| environment.spec.expires_at.is_some());
    require(
        !expires,
        "metadata.scope",
        "expires; applications need a permanent environment",
    )?;

    let is_dev_test = environment.is_some_and(|environment| environment.spec.zone == DEV_TEST);
    let is_shared = new
        .typed::<ApplicationSpec>()
        .is_ok_and(|application| application.spec.shares_default_host());
    require(
        !(is_dev_test && is_shared),
        "spec.hostnames",
        "an application in dev/test cannot share the hostnames of production; use its own instead of `*` or `sdk`",
    )?;

    // A tenant in the DMZ would expect clients from other networks, which must never reach the ordinary gateway.
    let is_in_dmz = environment.is_some_and(|environment| environment.spec.zone == DMZ);
    let publishes_port = new
        .typed::<ApplicationSpec>()
        .is_ok_and(|application| application.spec.published_port().is_some());
    require(
        !(is_in_dmz && publishes_port),
        "spec.members.ports",
        "an application in the DMZ cannot publish a port, because DMZ gateways relay only HTTP; remove `published`, or use another zone",
    )?;

    let is_placeholder = new
        .typed::<ApplicationSpec>()
        .is_ok_and(|application| application.spec.is_placeholder());
    for field in ["memory_mib", "cpu_millis"] {
        require(
            is_placeholder || !new.spec[field].is_null(),
            &format!("spec.{field}"),
            "is required for the environment's quota",
        )?;
    }

    default_database_size(inventory, new, old);

    let zone = inventory.zone_name(new.scope()).to_owned();
    new.metadata.labels.insert("zone".to_owned(), zone);

    Ok(())
}

/// Gives a tenant's new database a size limit, and keeps the limit if an update omits it.
///
/// A database from before size limits existed stays unlimited, because it may already be larger than the default.
fn default_database_size(inventory: &Inventory, new: &mut Document, old: Option<&Document>) {
    let size_of = |document: &Document| document.spec["database_options"]["size_mib"].as_u64();
    if size_of(new).is_some() {
        return;
    }

    let had_database = old.is_some_and(|old| old.spec["database"] == true)
        || inventory.units_of(new.scope(), new.id()).next().is_some();
    let is_new_database = new.spec["database"] == true && !had_database;
    let default = is_new_database.then_some(SIZE_MIB_DEFAULT.into());

    if let Some(size_mib) = old.and_then(size_of).or(default) {
        new.spec["database_options"]["size_mib"] = size_mib.into();
    }
}

/// Checks that an API may be published, or that `consumer` may subscribe to the API. Returns whether the publication or
/// subscription needs approval.
pub fn admit_api_use(
    inventory: &Inventory,
    api: &ApiSpec,
    consumer: Option<&str>,
) -> Result<bool, Problem> {
    let is_dev_test = |name: &str| {
        inventory
            .applications
            .get(name)
            .is_some_and(|application| inventory.zone_name(application.scope()) == DEV_TEST)
    };
    let provider_is_dev_test = is_dev_test(api.application.as_str());
    require(
        !provider_is_dev_test || api.zone.is_none(),
        "spec.zone",
        "an application in dev/test cannot publish an API",
    )?;

    if let Some(consumer) = consumer {
        require(
            is_dev_test(consumer) == provider_is_dev_test,
            "spec.api",
            "calls cannot enter or leave the dev/test zone",
        )?;
        require(
            provider_is_dev_test || api.zone.is_some(),
            "spec.api",
            "is not published; see `dujiang api publish`",
        )?;
    }

    Ok(api.zone.is_some())
}
