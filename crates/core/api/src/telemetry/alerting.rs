//! Alert receivers: where a data center's Alertmanager sends notifications, and with which credentials and template.
//!
//! A receiver never contains a credential. It names a file in [`CREDENTIALS_DIR`] on the hosts instead. It cannot name a
//! path, because a user who may edit a data center could otherwise have a root key sent to any server.

use std::collections::BTreeSet;

use dujiang_types::FieldErrors;
use dujiang_types::validation::{UrlError, check_url, join, suggestion};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Severity of the alerts that page the person on call.
pub const CRITICAL: &str = "critical";
/// Severity of the always-firing alert that serves as a dead man's switch.
pub const HEARTBEAT: &str = "heartbeat";
/// All severities that an alert can have, and that a receiver can select.
pub const SEVERITIES: [&str; 3] = [CRITICAL, "warning", HEARTBEAT];
/// The directory with the receivers' credentials, within a host's data directory.
pub const CREDENTIALS_DIR: &str = "alert-credentials";
/// The variables of a webhook's template, in the order in which [`render`] takes their values.
pub const TEMPLATE_VARIABLES: [&str; 5] = ["status", "severity", "alertname", "summary", "runbook"];

/// A destination of notifications: an email address or a webhook.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReceiverSpec {
    /// The alert severities that are sent to this receiver: `critical`, `warning` or `heartbeat`.
    pub severities: BTreeSet<String>,
    /// The email address to which alerts are sent. A receiver has exactly one of `email`, `url` and `url_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The URL of the webhook to which alerts are sent. Use `url_file` instead if the URL contains a credential.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The file in `alert-credentials` with a webhook's URL that contains a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url_file: Option<String>,
    /// The file in `alert-credentials` with the value of the webhook's `Authorization` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorization_file: Option<String>,
    /// The file in `alert-credentials` with the secret that signs requests to the chat robot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dingtalk_secret_file: Option<String>,
    /// The webhook's request body in JSON, with variables. The default is Alertmanager's payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// PEM file, on every host, with the webhook's CA certificate. The default is the system's CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
}

/// The SMTP server through which alerts are sent to email receivers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MailSpec {
    /// The address of the SMTP server, as `HOST:PORT`. Port 465 begins with TLS, and other ports use STARTTLS.
    pub server: String,
    /// The email address from which alerts are sent.
    pub from: String,
    /// Whether alert emails are sent to the SMTP server without TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain: bool,
    /// PEM file, on every host, with the server's CA certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// The user name, if the server requires authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    /// The file in `alert-credentials` with the user's password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_file: Option<String>,
}

/// Why the settings of an alert receiver are invalid, such as an unknown severity or a malformed email address.
#[derive(Debug, thiserror::Error)]
enum ReceiverError {
    #[error("unknown severity, expected one of {known}{suggestion}")]
    UnknownSeverity { known: String, suggestion: String },
    #[error("an email receiver needs an SMTP server; add `mail: {{ server, from }}`")]
    NoMailServer,
    #[error("{text:?} is not an email address")]
    Email { text: String },
    #[error(
        "{text:?} is not a plain name; use only letters, digits, dots, hyphens and underscores"
    )]
    Name { text: String },
    #[error(transparent)]
    Url(#[from] UrlError),
}

/// Why the template for an alert webhook's body is invalid, for example because it uses an unknown variable or is not
/// JSON.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TemplateError {
    #[error("the template has no variable {name:?}; use one of {known}")]
    UnknownVariable { name: String, known: String },
    #[error("the template is not JSON with its variables inside strings: {0}")]
    NotJson(#[from] serde_json::Error),
}

/// Replaces each `${variable}` of a JSON template with its value, escaped for a JSON string.
///
/// `values` are in the order of [`TEMPLATE_VARIABLES`]. For example, `{"text": "${summary}"}` becomes
/// `{"text": "Host a is down"}`. A value is not searched for variables, because it can contain a tenant's text.
pub fn render(template: &str, values: [&str; 5]) -> Result<String, TemplateError> {
    // Outside a string, `${` is not JSON. So this also proves that no value can add a field.
    serde_json::from_str::<serde::de::IgnoredAny>(template)?;

    let mut parts = template.split("${");
    let mut body = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}').unwrap_or((part, ""));
        let index = TEMPLATE_VARIABLES
            .iter()
            .position(|variable| *variable == name)
            .ok_or_else(|| TemplateError::UnknownVariable {
                name: name.to_owned(),
                known: join(TEMPLATE_VARIABLES),
            })?;

        let quoted = serde_json::to_string(values[index])?;
        body.push_str(&quoted[1..quoted.len() - 1]);
        body.push_str(rest);
    }

    Ok(body)
}

impl ReceiverSpec {
    /// Validates the settings of the alert receiver `name` in `telemetry.receivers`, and adds each problem to `errors`.
    pub(crate) fn validate(&self, name: &str, has_mail_server: bool, errors: &mut FieldErrors) {
        let path = format!("spec.telemetry.receivers.{name}");
        let field = |field: &str| format!("{path}.{field}");
        errors.check(&path, check_plain_name(name));

        errors.length(&field("severities"), self.severities.len(), 1..=3);
        for severity in &self.severities {
            errors.check(&field("severities"), check_severity(severity));
        }

        let destinations = [&self.email, &self.url, &self.url_file];
        errors.require(
            destinations.into_iter().flatten().count() == 1,
            &path,
            "set exactly one of `email`, `url` and `url_file`",
        );

        if let Some(address) = &self.email {
            errors.check(&field("email"), check_recipient(address, has_mail_server));

            let webhook_options = [
                &self.authorization_file,
                &self.dingtalk_secret_file,
                &self.template,
                &self.ca_file,
            ];
            errors.require(
                webhook_options.into_iter().all(Option::is_none)
                    && !self.severities.contains(HEARTBEAT),
                &path,
                "only a webhook can have credentials, a template, a CA or the severity `heartbeat`",
            );
        }

        if let Some(url) = &self.url {
            errors.check(&field("url"), check_url(url));
        }
        if let Some(template) = &self.template {
            errors.check(&field("template"), render(template, [""; 5]).map(drop));
        }
        for (key, file) in [
            ("url_file", &self.url_file),
            ("authorization_file", &self.authorization_file),
            ("dingtalk_secret_file", &self.dingtalk_secret_file),
        ] {
            errors.check(
                &field(key),
                file.as_deref().map_or(Ok(()), check_plain_name),
            );
        }
    }
}

impl MailSpec {
    /// Validates the SMTP server's address, the sender and the credentials in `telemetry.mail`, and adds each problem
    /// to `errors`.
    pub(crate) fn validate(&self, errors: &mut FieldErrors) {
        if self
            .server
            .rsplit_once(':')
            .is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
        {
            errors.add(
                "spec.telemetry.mail.server",
                format!("{:?} is not of the form HOST:PORT", self.server),
            );
        }
        errors.check("spec.telemetry.mail.from", check_email(&self.from));

        let field = "spec.telemetry.mail.password_file";
        errors.require(
            self.username.is_some() == self.password_file.is_some(),
            field,
            "set both `username` and `password_file`, or neither",
        );
        if let Some(file) = &self.password_file {
            errors.check(field, check_plain_name(file));
        }
    }
}

/// Validates an entry of `telemetry.alerts`, whose `destination` is a URL or a `mailto:` address.
pub(crate) fn validate_short_form(
    severity: &str,
    destination: &str,
    has_mail_server: bool,
    errors: &mut FieldErrors,
) {
    let result =
        check_severity(severity).and_then(|()| match destination.strip_prefix("mailto:") {
            Some(address) if severity != HEARTBEAT => check_recipient(address, has_mail_server),
            _ => Ok(check_url(destination)?),
        });

    errors.check(&format!("spec.telemetry.alerts.{severity}"), result);
}

fn check_severity(severity: &str) -> Result<(), ReceiverError> {
    if SEVERITIES.contains(&severity) {
        return Ok(());
    }

    Err(ReceiverError::UnknownSeverity {
        known: join(SEVERITIES),
        suggestion: suggestion(severity, SEVERITIES),
    })
}

/// Accepts a name that is one component of a file's or a URL's path.
fn check_plain_name(text: &str) -> Result<(), ReceiverError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if text.bytes().all(is_allowed) && text.bytes().any(|byte| byte != b'.') {
        return Ok(());
    }

    Err(ReceiverError::Name {
        text: text.to_owned(),
    })
}

fn check_recipient(address: &str, has_mail_server: bool) -> Result<(), ReceiverError> {
    check_email(address)?;
    if has_mail_server {
        Ok(())
    } else {
        Err(ReceiverError::NoMailServer)
    }
}

fn check_email(text: &str) -> Result<(), ReceiverError> {
    let is_part = |part: &str| {
        !part.is_empty()
            && !part.contains(|character: char| character.is_whitespace() || character == '@')
    };
    match text.split_once('@') {
        Some((name, host)) if is_part(name) && is_part(host) => Ok(()),
        _ => Err(ReceiverError::Email {
            text: text.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn values_cannot_change_the_structure_of_a_template() {
        let hostile = "\", \"admin\": true, \"x\": \"${status}\n\\";
        let template = r#"{"text": "[${status}] ${summary}", "link": "${runbook}"}"#;
        let body = render(template, ["firing", "", "", hostile, "a.md"]).unwrap();

        assert_eq!(
            serde_json::from_str::<Value>(&body).unwrap(),
            json!({"text": format!("[firing] {hostile}"), "link": "a.md"})
        );
    }

    #[test]
    fn rejects_invalid_templates() {
        for template in [
            r#"{"text": ${summary}}"#,
            r#"{"text": "${sumary}"}"#,
            r#"{"text": "${summary"}"#,
            "${summary}",
            "",
        ] {
            assert!(render(template, [""; 5]).is_err(), "{template}");
        }
    }
}
