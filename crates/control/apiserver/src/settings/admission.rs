//! Admits a change of the platform's settings. Custom authorization policies must be valid, and must leave operators
//! able to change the settings again.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_access::person::{BREAK_GLASS_LIFETIME, SUPERVISOR};
use dujiang_access::policy::Object;
use dujiang_access::{Action, Grant, Policies};
use dujiang_api::Kind as _;
use dujiang_api::operation::OperationSpec;
use dujiang_api::settings::{Settings, SettingsSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::authz::ZONE_LABEL;
use dujiang_control_core::cache::USERS_PREFIX;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::FieldError;

/// Placeholder names for two operators whom no policy mentions, used to test that new policies do not lock everyone
/// out.
const UNNAMED_OPERATORS: [&str; 2] = ["any operator", "another operator"];

/// The admission step for the platform's `Settings`. The step rejects custom policies that are invalid or would lock
/// operators out, and requires approval for changes that could weaken four-eyes approval.
pub(crate) struct SettingsAdmission;

impl AdmissionStep for SettingsAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let Some(new) = request
            .new
            .as_ref()
            .filter(|new| new.kind == SettingsSpec::KIND)
        else {
            return Ok(());
        };

        let new: Settings = new.typed().map_err(ApiError::internal)?;
        check_policies(context.unguarded(), &request.caller.name, &new)
            .map_err(|error| vec![error])?;

        let Some(old) = &request.old else {
            return Ok(());
        };
        let old: Settings = old.typed().map_err(ApiError::internal)?;
        if could_bypass_approval(&old.spec, &new.spec) {
            request.require(Requirement::UnlessAlone);
        }

        request
            .warnings
            .extend(warnings(context.unguarded(), &old.spec, &new.spec));
        Ok(())
    }
}

/// Whether a change of the settings could weaken four-eyes approval: a change of OIDC or the policies, or turning off
/// `approve_moves`. Zones and moves can need approval outside production too, and one person must not be able to lift
/// that need or become their own approver.
fn could_bypass_approval(old: &SettingsSpec, new: &SettingsSpec) -> bool {
    old.oidc != new.oidc
        || old.policies != new.policies
        || (old.approve_moves && !new.approve_moves)
}

fn warnings(cluster: &Cluster, old: &SettingsSpec, new: &SettingsSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    if old.evidence.signature_algorithm != new.evidence.signature_algorithm {
        warnings.push(
            "the signature algorithm is pending until `dujiang keys rotate evidence`".to_owned(),
        );
    }

    let cache = cluster.unguarded_snapshot();
    let without_issuer = cache
        .applications
        .values()
        .filter(|application| application.spec.auth.is_none())
        .count();
    if new.production && !old.production && without_issuer > 0 {
        warnings.push(format!(
            "in production the platform issues no access tokens; {without_issuer} applications have no `auth` of their own"
        ));
    }

    warnings
}

/// Fails if the custom authorization policies in `settings` do not compile, or would lock operators out. Under those
/// policies, one operator must still be able to change the settings, and another to approve that change.
fn check_policies(
    cluster: &Cluster,
    requester: &str,
    settings: &Settings,
) -> Result<(), FieldError> {
    const FIELD: &str = "spec.policies";

    let Some(text) = &settings.spec.policies else {
        return Ok(());
    };
    let policies = Policies::compile(text, settings.spec.security.separates_duties())
        .map_err(|error| FieldError::new(FIELD, error.to_string()))?;

    // Break-glass certificates have the same roles, so only the operators whom the text names can differ from them.
    let cache = cluster.unguarded_snapshot();
    let roles_of = |name: &str| {
        let person = persons::cached(&cache, name).ok()?;
        person
            .certificate_roles(cluster.now(), BREAK_GLASS_LIFETIME)
            .ok()
    };
    let operators: BTreeMap<&str, BTreeSet<Grant>> = cache
        .records(USERS_PREFIX)
        .filter_map(|record| record.entry.key.strip_prefix(USERS_PREFIX))
        .chain([requester])
        .filter(|name| text.contains(*name) && *name != SUPERVISOR)
        .chain(UNNAMED_OPERATORS)
        .filter_map(|name| Some((name, roles_of(name)?)))
        .collect();

    let resource = Object {
        kind: SettingsSpec::PLURAL.to_owned(),
        class: SettingsSpec::ACCESS,
        name: settings.id().to_owned(),
        zone: settings.metadata.labels.get(ZONE_LABEL).cloned(),
        ..Object::default()
    };
    let operation = Object {
        kind: OperationSpec::PLURAL.to_owned(),
        class: OperationSpec::ACCESS,
        zone: resource.zone.clone(),
        ..Object::default()
    };
    let permitted = |write: Action, object: &Object| {
        let actions = [Action::DiscoveryRead, Action::ResourcesRead, write];
        let mut names = BTreeSet::new();
        for (name, grants) in &operators {
            let allows =
                |action: &Action| policies.authorize(name, grants, *action, object).is_ok();
            if actions.iter().all(allows) {
                names.insert(*name);
            }
        }
        names
    };

    let writers = permitted(Action::ResourcesWrite, &resource);
    let approvers = permitted(Action::OperationsApprove, &operation);
    let missing = if writers.is_empty() {
        "no operator could read and change the settings again"
    } else if approvers.is_empty() || writers.union(&approvers).count() < 2 {
        "no second operator could approve a change of the settings"
    } else {
        return Ok(());
    };

    Err(FieldError::new(
        FIELD,
        format!("{missing}; exempt an existing user from the `forbid` policies"),
    ))
}
