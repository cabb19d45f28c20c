//! Decides who may change the security fields of the settings and of tenants, and which changes need approval.

use dujiang_access::{Role, duty};
use dujiang_api::settings::{Settings, SettingsSpec};
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::codec;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::validation::join;
use dujiang_types::{Code, FieldError};
use serde_json::{Map, Value};

use crate::authn::oidc::TENANTS;

/// For each kind, the fields of its spec that decide who can sign in and what they can do.
const SECURITY_FIELDS: [(&str, &[&str]); 2] = [
    (
        SettingsSpec::PLURAL,
        &[
            "security",
            "policies",
            "oidc",
            "proxies",
            "console",
            "approve_moves",
            "production",
            "certificates",
            "evidence",
        ],
    ),
    (TENANTS, &["oidc"]),
];

/// The admission step that divides a resource between the administrator and the security administrator. The Cedar
/// policies cannot do that, because they do not see which fields a write changes.
pub(crate) struct SecurityAdmission;

impl AdmissionStep for SecurityAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let plural = request.kind.info.plural.as_str();
        let fields = SECURITY_FIELDS.iter().find(|(kind, _)| *kind == plural);
        let (Some((_, fields)), Some(new), Some(_)) = (fields, &request.new, request.input) else {
            return Ok(());
        };

        let (new_security, new_rest) = divide(new, fields);
        let old = request.old.as_ref().map(|old| divide(old, fields));
        let (old_security, old_rest) = old.unwrap_or_default();
        let is_changed = |field: &str| old_security.get(field) != new_security.get(field);

        if !request.approved {
            let is_separated = context.reader.settings().security.separates_duties();

            if request.caller.holds(Role::SecurityAdministrator) {
                if old_rest != new_rest && !request.caller.is_administrator() {
                    return Err(forbidden(format!(
                        "a security administrator can change only these fields: {}",
                        join(*fields)
                    )));
                }
            } else if is_separated && old_security != new_security {
                let changed = fields.iter().filter(|field| is_changed(field));
                return Err(forbidden(format!(
                    "the duties are separated, so only a security administrator can change {}",
                    join(changed)
                )));
            }
        }

        let is_guarded = match plural {
            TENANTS => is_changed("oidc"),
            _ => is_changed("security") || is_changed("proxies"),
        };
        if !is_guarded {
            return Ok(());
        }

        if plural == SettingsSpec::PLURAL {
            let settings: Settings = new.typed().map_err(ApiError::internal)?;
            if settings.spec.security.separates_duties() {
                check_duties(context).await?;
            }
        }

        if request.old.is_some() {
            request.require(Requirement::UnlessAlone);
        }
        Ok(())
    }
}

fn forbidden(detail: String) -> ApiError {
    ApiError::new(Code::Forbidden, detail)
}

/// Divides what a client can write into the security `fields` and everything else.
fn divide(document: &Document, fields: &[&str]) -> (Map<String, Value>, Value) {
    let mut spec = document.spec.as_object().cloned().unwrap_or_default();
    let security = fields
        .iter()
        .filter_map(|field| spec.remove_entry(*field))
        .collect();

    (
        security,
        serde_json::json!([spec, document.metadata.labels]),
    )
}

/// Fails if an enabled account has roles of two duties, because that account would stop working.
async fn check_duties(context: &AdmissionContext<'_>) -> ApiResult<()> {
    let listing = context.unguarded().store().list(users::PREFIX).await?;
    let mut errors = Vec::new();

    for entry in &listing.entries {
        let user = codec::decode::<User>(entry)?.value;
        if !user.disabled
            && let Err(conflict) = duty::check(&user.roles)
        {
            let name = &entry.key[users::PREFIX.len()..];
            let message = format!("{conflict}; first change the roles of {name}");
            errors.push(FieldError::new("spec.security", message));
        }
    }

    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors.into())
    }
}
