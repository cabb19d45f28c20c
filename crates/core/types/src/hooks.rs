//! Declaration of an application's hooks: the commands through which drills, loss reports and `dujiang up` use it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::auth::{AppTokenRequest, TOKEN_TTL_S_MAX};

/// Hook commands, each an executable and its arguments. They run on the operator's host and receive database credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HooksSpec {
    /// The command that sends requests to the application during a drill, and records them in a journal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workload: Vec<String>,
    /// The command that verifies the application's data against the journal of the drill's workload.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checker: Vec<String>,
    /// The command that converts the rows of loss manifests into business records.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub loss_decoder: Vec<String>,
    /// The command that sends a first request to the application after `dujiang up`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub smoke_test: Vec<String>,
    /// An SQL query that a test restore runs on the restored unit. Each row, of one column, describes a violation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_check: Option<String>,
    /// The SQL functions that a split calls. Without them, the application's units cannot be split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split: Option<SplitHooks>,
    /// The SQL functions that a restore calls, so that the units agree before they reopen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reconcile: Option<ReconcileHooks>,
    /// The access token for the application's import API. Without this field, nothing can be migrated to the
    /// application.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import: Option<ImportAccess>,
    /// The scopes and claims of the access token with which hook commands call the application.
    #[serde(skip_serializing_if = "TokenSpec::is_empty")]
    pub token: TokenSpec,
}

/// How the platform obtains the access token with which it calls an application's import API: it issues the token, or
/// reads it from a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportAccess {
    /// The scopes and claims of the token, if the platform issues the token.
    pub token: TokenSpec,
    /// The file with the token, on every control host, for an application with `spec.auth`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<String>,
}

/// Names of the SQL functions that run in both units of a split, each of which starts with all of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitHooks {
    /// `(kept int4multirange, lost int4multirange, is_new boolean)`. It runs once while requests are held, so it must be
    /// fast. An error in the new unit aborts the split.
    pub prepare: String,
    /// `() RETURNS boolean`. It deletes a batch of the rows of lost slots, and is called until it returns false.
    pub cleanup: String,
}

/// Names of the SQL functions that reconcile a unit with the application's other databases, after a restore or a promotion
/// without proof.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReconcileHooks {
    /// `(request jsonb) RETURNS void`. It runs read-only on the serving databases in a dry run, and before a restore
    /// closes them. `RAISE EXCEPTION` refuses the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub precheck: Option<String>,
    /// `(request jsonb) RETURNS TABLE (kind text, key text, body jsonb)`. It runs read-only in each other database, and
    /// returns the facts that the restored unit needs.
    pub export: String,
    /// `(request jsonb) RETURNS TABLE (outcome text, kind text, count bigint)`. It applies the facts in
    /// `pg_temp.restore_facts` to the restored unit, and must be idempotent. An error aborts the restore.
    pub apply: String,
    /// `(request jsonb) RETURNS SETOF text`. It compares the reconciled unit with new facts. Any row aborts the restore.
    pub check: String,
    /// `() RETURNS bigint`. It counts the discrepancies that await a correction, and is polled.
    pub unresolved: String,
}

impl HooksSpec {
    /// Returns one message for each invalid field. Each message starts with the field's name.
    pub fn validate(&self) -> Vec<String> {
        let mut errors = self.token.validate();
        errors.extend(
            self.import
                .iter()
                .flat_map(|import| import.token.validate())
                .map(|error| format!("import.{error}")),
        );

        for (field, command) in [
            ("workload", &self.workload),
            ("checker", &self.checker),
            ("loss_decoder", &self.loss_decoder),
            ("smoke_test", &self.smoke_test),
        ] {
            if command.first().is_some_and(String::is_empty) {
                errors.push(format!(
                    "{field}: the first element must name an executable"
                ));
            }
        }

        let split = self.split.iter().flat_map(|hooks| {
            [
                ("split", "prepare", &hooks.prepare),
                ("split", "cleanup", &hooks.cleanup),
            ]
        });
        let reconcile = self.reconcile.iter().flat_map(|hooks| {
            [
                ("reconcile", "export", &hooks.export),
                ("reconcile", "apply", &hooks.apply),
                ("reconcile", "check", &hooks.check),
                ("reconcile", "unresolved", &hooks.unresolved),
            ]
        });
        let precheck = self
            .reconcile
            .iter()
            .filter_map(|hooks| Some(("reconcile", "precheck", hooks.precheck.as_ref()?)));
        for (group, field, name) in split.chain(reconcile).chain(precheck) {
            if name.is_empty()
                || !name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte))
            {
                errors.push(format!(
                    "{group}.{field}: must be the name of an SQL function, such as public.{field}"
                ));
            }
        }

        if !self.workload.is_empty() && self.checker.is_empty() {
            errors.push("checker: is required to verify the workload".to_owned());
        }

        errors
    }
}

/// Contents of an access token that the platform issues in order to call the application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TokenSpec {
    /// The permissions that the token grants, which become the elements of its `scope` claim.
    pub scopes: Vec<String>,
    /// Further claims to include in the token, by name. The application defines their meaning.
    pub claims: BTreeMap<String, String>,
}

impl TokenSpec {
    fn is_empty(&self) -> bool {
        self.scopes.is_empty() && self.claims.is_empty()
    }

    /// Builds the request for an access token with these scopes and claims, with `subject` as its `sub` claim and the
    /// maximum lifetime of 24 hours.
    pub fn request(&self, subject: &str) -> AppTokenRequest {
        let Self { scopes, claims } = self.clone();
        AppTokenRequest {
            subject: subject.to_owned(),
            scopes,
            claims,
            ttl_s: TOKEN_TTL_S_MAX,
        }
    }

    /// Checks that a token could be issued with these scopes and claims. Returns a message about the first invalid
    /// field, or an empty list.
    pub fn validate(&self) -> Vec<String> {
        Vec::from_iter(
            self.request("dujiang")
                .validate()
                .err()
                .map(|error| format!("token.{error}")),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_commands_and_token() {
        let injection = r#"{"reconcile": {"export": "a", "apply": "b(); --", "check": "c", "unresolved": "d"}}"#;
        let in_precheck = injection.replace(r#""apply""#, r#""apply": "b", "precheck""#);
        let errors = |json| {
            serde_json::from_str::<HooksSpec>(json)
                .unwrap()
                .validate()
                .join("; ")
        };
        assert_eq!(errors(r#"{"workload": ["a"], "checker": ["b"]}"#), "");
        assert!(errors(r#"{"workload": ["a"]}"#).starts_with("checker:"));
        assert!(errors(injection).starts_with("reconcile.apply:"));
        assert!(errors(&in_precheck).starts_with("reconcile.precheck:"));
        assert!(errors(r#"{"smoke_test": [""]}"#).starts_with("smoke_test:"));
        assert!(errors(r#"{"token": {"claims": {"aud": "other"}}}"#).starts_with("token.claims:"));
    }
}
