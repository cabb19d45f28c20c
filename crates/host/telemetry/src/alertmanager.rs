//! Generates Alertmanager's configuration: grouping, inhibition and receivers.

use std::net::SocketAddr;
use std::path::Path;

use dujiang_api::telemetry::TelemetrySpec;
use dujiang_api::telemetry::alerting::{HEARTBEAT, MailSpec, SEVERITIES};
use serde_json::{Value, json};

use crate::config::tls;
use crate::webhook::RELAY_PATH;

/// The name of the Alertmanager receiver that discards alerts whose severity has no configured receiver.
const NULL_RECEIVER: &str = "discard";
/// How long Alertmanager waits before it sends the first notification of a group. The delay lets the alert about a
/// whole data center arrive and inhibit the alerts about its hosts. It counts toward the 60 s within which a fault is
/// reported.
const GROUP_WAIT: &str = "5s";
/// The labels by which Alertmanager groups alerts. An alert that joins an existing group waits for up to a minute, so
/// each lost host, data center and region gets its own group.
const GROUP_BY: [&str; 6] = [
    "alertname",
    "dc",
    "host",
    "target_dc",
    "target_region",
    "unit",
];

/// Alertmanager's inhibition rules, by which one alert suppresses others. Each entry has the matchers for the
/// causing alerts, a pattern for the alerts that they make redundant or misleading, and the labels on which both must
/// agree.
const INHIBITIONS: [(&[&str], &str, &[&str]); 4] = [
    // The runbook of a single data center says that its units fail over by themselves. A disputed loss of a region
    // rests on the probes of one collector, which must not be able to hide the real loss of a data center.
    (
        &[r#"alertname="RegionLoss""#, r#"disputed="""#],
        "DataCenterUnreachable",
        &["target_region"],
    ),
    (
        &[r#"alertname="DataCenterUnreachable""#],
        "HostDown|TargetDown",
        &["dc"],
    ),
    (&[r#"alertname="HostDown""#], "TargetDown", &["host"]),
    // The surviving gateways count the errors, and the runbook of `ErrorRateHigh` would have the operator drain those
    // gateways.
    (
        &[r#"alertname=~"RegionLoss|DataCenterUnreachable""#],
        "ErrorRateHigh",
        &[],
    ),
];

/// The address and the file paths on this host that the generated Alertmanager configuration refers to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Local<'a> {
    /// The collector's address, at which it relays notifications to webhooks.
    pub(crate) collector: SocketAddr,
    /// The path of the collector's platform certificate, which Alertmanager presents when it sends notifications to the
    /// collector's relay.
    pub(crate) identity: &'a Path,
    /// The directory with the credentials that Alertmanager needs to notify the receivers of alerts.
    pub(crate) credentials: &'a Path,
}

/// The configuration: one Alertmanager receiver per severity, whose notifications are repeated every four hours.
pub(crate) fn config(telemetry: &TelemetrySpec, local: Local<'_>) -> Value {
    let mut routes = Vec::new();
    let mut receivers = vec![json!({"name": NULL_RECEIVER})];
    for severity in SEVERITIES {
        if !telemetry.has_receiver(severity) {
            continue;
        }

        let mut route =
            json!({"matchers": [format!("severity={severity:?}")], "receiver": severity});
        if severity == HEARTBEAT {
            // Shorter than the one-minute group interval, so that every interval notifies.
            route["group_wait"] = json!("0s");
            route["repeat_interval"] = json!("50s");
        }

        routes.push(route);
        receivers.push(receiver(severity, telemetry, local));
    }

    let inhibit_rules = INHIBITIONS.map(|(source, target, equal)| {
        json!({"source_matchers": source, "target_matchers": [format!("alertname=~{target:?}")],
            "equal": equal})
    });

    json!({
        "route": {"receiver": NULL_RECEIVER, "group_by": GROUP_BY, "group_wait": GROUP_WAIT, "group_interval": "1m",
            "repeat_interval": "4h", "routes": routes},
        "inhibit_rules": inhibit_rules,
        "receivers": receivers,
    })
}

/// Builds the Alertmanager receiver for one severity, with all email addresses and webhooks that are configured for
/// that severity.
fn receiver(severity: &str, telemetry: &TelemetrySpec, local: Local<'_>) -> Value {
    // The receiver of heartbeats detects a failure by their absence.
    let send_resolved = severity != HEARTBEAT;
    let mut addresses = Vec::new();
    let mut webhooks = Vec::new();

    if let Some(destination) = telemetry.alerts.get(severity) {
        match destination.strip_prefix("mailto:") {
            Some(address) => addresses.push(address),
            None => webhooks.push(json!({"url": destination, "send_resolved": send_resolved})),
        }
    }

    for (name, receiver) in &telemetry.receivers {
        if !receiver.severities.contains(severity) {
            continue;
        }

        match &receiver.email {
            Some(address) => addresses.push(address),
            None => webhooks.push(json!({
                "url": format!("https://{}{RELAY_PATH}/{name}", local.collector),
                "http_config": {"tls_config": tls(local.identity)},
                "send_resolved": send_resolved,
            })),
        }
    }

    let emails: Vec<Value> = addresses
        .into_iter()
        .filter_map(|to| Some(email(to, telemetry.mail.as_ref()?, local.credentials)))
        .collect();
    json!({"name": severity, "email_configs": emails, "webhook_configs": webhooks})
}

fn email(to: &str, mail: &MailSpec, credentials: &Path) -> Value {
    // `require_tls` demands STARTTLS. On port 465, Alertmanager begins with TLS, and a server then offers no STARTTLS.
    let needs_starttls = !mail.plain && !mail.server.ends_with(":465");
    let mut config = json!({"to": to, "from": mail.from, "smarthost": mail.server, "require_tls": needs_starttls,
        "tls_config": {"ca_file": mail.ca_file.as_deref().unwrap_or_default()}, "send_resolved": true});
    if let Some((username, file)) = mail.username.as_ref().zip(mail.password_file.as_ref()) {
        config["auth_username"] = json!(username);
        config["auth_password_file"] = json!(credentials.join(file));
    }

    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_each_severity_to_all_its_receivers() {
        let telemetry = json!({
            "alerts": {"critical": "https://pager/x", "heartbeat": "https://beat/x", "warning": "mailto:li@shop.example"},
            "receivers": {
                "chat": {"severities": ["critical"], "url_file": "chat-url"},
                "team": {"severities": ["critical", "warning"], "email": "team@shop.example"}},
            "mail": {"server": "mail.shop.example:25", "from": "dujiang@shop.example", "username": "u", "password_file": "smtp"}});
        let local = Local {
            collector: "127.0.11.1:7300".parse().unwrap(),
            identity: Path::new("/i/telemetry.pem"),
            credentials: Path::new("/c"),
        };
        let config = config(&serde_json::from_value(telemetry).unwrap(), local);

        assert_eq!(
            config["route"]["routes"],
            json!([{"matchers": ["severity=\"critical\""], "receiver": "critical"},
                {"matchers": ["severity=\"warning\""], "receiver": "warning"},
                {"matchers": ["severity=\"heartbeat\""], "receiver": "heartbeat", "group_wait": "0s",
                    "repeat_interval": "50s"}])
        );
        assert_eq!(
            config["inhibit_rules"][0]["source_matchers"],
            json!(["alertname=\"RegionLoss\"", "disputed=\"\""])
        );
        for (pointer, expected) in [
            ("/1/webhook_configs/0/url", json!("https://pager/x")),
            (
                "/1/webhook_configs/1/url",
                json!("https://127.0.11.1:7300/v1/receivers/chat"),
            ),
            ("/1/email_configs/0/to", json!("team@shop.example")),
            ("/2/webhook_configs", json!([])),
            ("/2/email_configs/0/to", json!("li@shop.example")),
            ("/2/email_configs/0/require_tls", json!(true)),
            ("/2/email_configs/1/auth_password_file", json!("/c/smtp")),
            ("/3/webhook_configs/0/send_resolved", json!(false)),
        ] {
            assert_eq!(
                config["receivers"].pointer(pointer),
                Some(&expected),
                "{pointer}"
            );
        }
    }

    #[test]
    fn demands_starttls_except_on_the_port_of_implicit_tls() {
        for (port, expected) in [(25, true), (587, true), (2465, true), (465, false)] {
            let mail = json!({"server": format!("mail.example:{port}"), "from": "a@example"});
            let config = email(
                "b@example",
                &serde_json::from_value(mail).unwrap(),
                Path::new("/c"),
            );
            assert_eq!(config["require_tls"], expected, "{port}");
        }
    }
}
