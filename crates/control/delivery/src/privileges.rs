//! Checks what a release asks for against what its pipeline grants. A commit's author needs no platform account.

use dujiang_api::application::ApplicationSpec;
use dujiang_applications::{Privilege, check_privileges, required_privileges};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_release::pipeline::Stage;

/// What a release is permitted to do in one stage of its pipeline, such as claiming hostnames or using the SDK. A
/// rollout checks the application's next spec against these permissions.
pub(crate) struct Grants<'a> {
    pub(crate) stage: &'a Stage,
    pub(crate) allow_unisolated: bool,
    pub(crate) is_release_trusted: bool,
    /// Whether agents run each program under a separate operating system user. If not, a release that runs as a process
    /// needs the pipeline's `allow_unisolated`.
    pub(crate) has_isolation: bool,
}

impl Grants<'_> {
    /// Rejects `new`, the application's spec after a rollout, if it claims a hostname or needs a privilege that the
    /// pipeline's stage does not grant, or if it needs a privilege and the release is not trusted. `old` is the current
    /// spec, if the application exists.
    pub(crate) fn check(
        &self,
        new: &ApplicationSpec,
        old: Option<&ApplicationSpec>,
    ) -> ApiResult<()> {
        let stage = &self.stage.name;

        // A hostname without an owner is not unused: it reaches the applications that share the default host.
        let allowed = self
            .stage
            .hostnames
            .as_ref()
            .or(old.map(|old| &old.hostnames));
        if let Some(hostname) = new
            .hostnames
            .iter()
            .find(|name| allowed.is_none_or(|allowed| !allowed.contains(name)))
        {
            return Err(rejected(format!(
                "a release cannot claim the hostname {hostname}; list it in the `hostnames` of the stage {stage}"
            )));
        }

        for privilege in required_privileges(new, old, self.has_isolation) {
            if let Some(grant) = self.missing_grant(privilege, new) {
                return Err(rejected(format!(
                    "the release needs {grant} to enter {stage}; an operator can grant it in the pipeline"
                )));
            }
            if !self.is_release_trusted {
                return Err(rejected(format!(
                    "the release cannot use the privileges of {stage}; run the pipeline again, or upload it with an operator certificate"
                )));
            }
        }

        Ok(())
    }

    /// Checks the application's next spec like [`Self::check`], but for an implicit pipeline. Such a release may
    /// contain whatever its uploader could write into the spec directly.
    pub(crate) fn check_deployment(
        &self,
        new: &ApplicationSpec,
        old: Option<&ApplicationSpec>,
    ) -> ApiResult<()> {
        if self.is_release_trusted {
            return Ok(());
        }
        check_privileges(new, old, self.has_isolation)
    }

    fn missing_grant(&self, privilege: Privilege, new: &ApplicationSpec) -> Option<String> {
        let granted = &self.stage.privileges;
        match privilege {
            Privilege::Sdk => (!granted.sdk).then(|| "`privileges.sdk`".to_owned()),
            Privilege::Unisolated => {
                (!self.allow_unisolated).then(|| "`allow_unisolated`".to_owned())
            }
            Privilege::SharedRoutes => {
                let is_granted = |prefix: &str| {
                    granted
                        .shared_prefixes
                        .iter()
                        .any(|outer| prefix.starts_with(outer))
                };
                let route = new.routes.iter().find(|route| !is_granted(&route.prefix))?;

                Some(format!("{} in `privileges.shared_prefixes`", route.prefix))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_release::project::{initial_spec, with_fields};
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn release_gets_only_what_its_stage_grants() {
        let sdk = json!({"sdk": true});
        let plain = json!({});
        let named = json!({"hostnames": ["pay.example"]});
        let shared = |prefix| json!({"hostnames": ["*"], "routes": [{"prefix": prefix}]});
        let sharing = json!({"hostnames": ["*"], "privileges": {"shared_prefixes": ["/shop/"]}});

        for (stage, project, circumstances, refusal) in [
            (&plain, &plain, "untrusted", None),
            (&plain, &sdk, "", Some("privileges.sdk")),
            (&plain, &sdk, "allow_unisolated", Some("privileges.sdk")),
            (&json!({"privileges": sdk}), &sdk, "", None),
            (
                &json!({"privileges": sdk}),
                &sdk,
                "untrusted",
                Some("operator certificate"),
            ),
            (&plain, &plain, "rootless", Some("allow_unisolated")),
            (&plain, &plain, "rootless allow_unisolated", None),
            (&plain, &named, "", Some("hostname pay.example")),
            (&named, &named, "", None),
            (&plain, &shared("/v1/orders/0"), "", Some("hostname *")),
            (
                &sharing,
                &shared("/v1/orders/0"),
                "",
                Some("shared_prefixes"),
            ),
            (&sharing, &shared("/shop/cart/"), "", None),
        ] {
            let stage = with_fields(
                json!({"name": "first", "application": "shop"}),
                stage.as_object().unwrap(),
            );
            let mut spec = with_fields(initial_spec(), project.as_object().unwrap());
            spec["command"] = json!("run.sh");
            let grants = Grants {
                stage: &from_value(stage).unwrap(),
                allow_unisolated: circumstances.contains("allow_unisolated"),
                is_release_trusted: !circumstances.contains("untrusted"),
                has_isolation: !circumstances.contains("rootless"),
            };

            let detail = grants
                .check(&from_value(spec).unwrap(), None)
                .err()
                .map(|error| error.0.detail);

            assert_eq!(
                detail.is_some(),
                refusal.is_some(),
                "{project} {circumstances}: {detail:?}"
            );
            assert!(
                detail
                    .unwrap_or_default()
                    .contains(refusal.unwrap_or_default()),
                "{project} {circumstances}"
            );
        }
    }
}
