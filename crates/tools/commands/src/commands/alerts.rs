//! `dujiang alerts`: lists and silences alerts through the Alertmanager API.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_client::Method;
use dujiang_types::Failure;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::collectors;
use crate::context::Context;
use crate::format::{age, parse_duration, parse_pair};
use crate::output::{self, Format, Paint};
use crate::table::{Cell, Table, Tone};

/// List and silence alerts
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang alerts list
  dujiang alerts silence DiskAlmostFull --label dc=chengdu-1 --for 2h --reason 'disk ordered'
  dujiang alerts unsilence 9b1f4c3e-7d64-4f0c-9a8e-0c5d1f2b7a11")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List firing alerts by severity, with their runbooks
    #[command(after_help = "\
Examples:
  dujiang alerts list
  dujiang alerts list -o json")]
    List {
        /// Output format; JSON is Alertmanager's response
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Suppress an alert's notifications for a period
    #[command(after_help = "\
Example:
  dujiang alerts silence DiskAlmostFull --label dc=chengdu-1 --for 2h --reason 'disk ordered'")]
    Silence {
        /// The alert's name
        alert: String,
        /// Silence only the alerts with this label, such as dc=chengdu-1; if repeated, all must match
        #[arg(long = "label", value_name = "NAME=VALUE", value_parser = parse_pair)]
        labels: Vec<(String, String)>,
        /// Duration of the silence
        #[arg(long = "for", value_name = "TIME", default_value = "2h", value_parser = parse_duration)]
        duration: Duration,
        /// Comment stored with the silence
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// Expire a silence
    #[command(after_help = "\
Example:
  dujiang alerts unsilence 9b1f4c3e-7d64-4f0c-9a8e-0c5d1f2b7a11")]
    Unsilence {
        /// The silence ID from `dujiang alerts list`
        id: String,
    },
}

/// A firing alert as Alertmanager's API v2 returns it, with the fields that `dujiang alerts list` shows.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Alert {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    starts_at: Timestamp,
    status: AlertStatus,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AlertStatus {
    silenced_by: Vec<String>,
}

impl Alert {
    fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }

    fn annotation(&self, name: &str) -> &str {
        self.annotations.get(name).map_or("", String::as_str)
    }
}

/// Lists the firing alerts, or creates or expires a silence, through the Alertmanager API.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    match &args.command {
        Command::List { output: format } => {
            // The client prints the warnings, which name the data centers whose alerts may be missing.
            let (response, has_warnings) = context.block_on(async {
                let request = collectors::read(&client, "/api/v2/alerts").await?;
                let response = request.send().await?;
                let has_warnings = response.headers().contains_key("warning");
                let alerts = response.json::<Value>().await;
                let alerts =
                    alerts.map_err(|error| Failure::because("cannot decode the alerts", &error))?;
                Ok((alerts, has_warnings))
            })?;
            if *format == Format::Json {
                return output::json(&response);
            }
            let alerts: Vec<Alert> = serde_json::from_value(response)
                .map_err(|error| Failure::because("cannot decode the alerts", &error))?;
            if alerts.is_empty() && has_warnings {
                return output::line(
                    "alerts may be missing, because metrics are incomplete or unverified; none is known to be firing",
                );
            }
            output::text(&render(alerts, Timestamp::now()))
        }
        Command::Silence {
            alert,
            labels,
            duration,
            reason,
        } => {
            let silence = silence(alert, labels, *duration, reason, Timestamp::now())?;
            let created: Value = context.call(client.post("/api/v2/silences", &silence))?;
            output::line(format!(
                "silenced: {}",
                created["silenceID"].as_str().unwrap_or_default()
            ))
        }
        Command::Unsilence { id } => {
            context.call(
                client
                    .request(Method::DELETE, &format!("/api/v2/silence/{id}"))
                    .send(),
            )?;
            output::line(format!("silence {id} expired"))
        }
    }
}

fn silence(
    alert: &str,
    labels: &[(String, String)],
    duration: Duration,
    reason: &str,
    now: Timestamp,
) -> Result<Value, Failure> {
    let end = SignedDuration::try_from(duration)
        .ok()
        .and_then(|duration| now.checked_add(duration).ok());
    let end = end.ok_or_else(|| Failure::usage("--for is too large"))?;
    let name_label = [("alertname".to_owned(), alert.to_owned())];
    let matcher =
        |(name, value): &(String, String)| json!({"name": name, "value": value, "isRegex": false});
    let matchers: Vec<Value> = name_label.iter().chain(labels).map(matcher).collect();

    // The API server sets `createdBy` to the authenticated caller.
    Ok(
        json!({"matchers": matchers, "startsAt": now, "endsAt": end, "comment": reason, "createdBy": ""}),
    )
}

fn render(mut alerts: Vec<Alert>, now: Timestamp) -> String {
    if alerts.is_empty() {
        return "no alerts are firing\n".to_owned();
    }

    let rank = |alert: &Alert| {
        (
            !alert.status.silenced_by.is_empty(),
            alert.label("severity") != "critical",
        )
    };
    alerts.sort_by_key(|alert| (rank(alert), alert.starts_at));

    let mut table = Table::new(&["SEVERITY", "AGE", "ALERT", "SUMMARY", "RUNBOOK"]);
    for alert in alerts {
        let severity = match alert.status.silenced_by.first() {
            Some(by) => Cell::new(format!("silenced by {by}"), Tone::Plain),
            None if alert.label("severity") == "critical" => Cell::new("critical", Tone::Bad),
            None => Cell::new(alert.label("severity"), Tone::Warning),
        };
        table.row([
            severity,
            age(now, alert.starts_at).into(),
            alert.label("alertname").into(),
            alert.annotation("summary").into(),
            alert.annotation("runbook_url").into(),
        ]);
    }

    table.render(Paint::stdout())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_critical_first_and_silenced_last() {
        let alert = |name: &str, severity: &str, silenced: &[&str]| {
            json!({"labels": {"alertname": name, "severity": severity}, "annotations": {"summary": "It is."},
                "startsAt": "2026-01-01T00:00:00.000Z", "status": {"state": "active", "silencedBy": silenced}})
        };
        let alerts = json!([
            alert("Slow", "warning", &[]),
            alert("Old", "critical", &["9b1f"]),
            alert("Bad", "critical", &[])
        ]);

        let now = "2026-01-01T00:05:30Z".parse().unwrap();
        let text = render(serde_json::from_value(alerts).unwrap(), now);
        let names: Vec<&str> = text
            .lines()
            .skip(1)
            .map(|line| line.split("5 min  ").nth(1).unwrap())
            .collect();
        assert_eq!(
            names.iter().map(|name| &name[..3]).collect::<Vec<_>>(),
            ["Bad", "Slo", "Old"],
            "{text}"
        );
    }

    #[test]
    fn silence_has_matchers_and_end_time() {
        let now = "2026-01-01T00:00:00Z".parse().unwrap();
        let labels = [parse_pair("dc=chengdu-1").unwrap()];
        let silence = silence(
            "DiskAlmostFull",
            &labels,
            Duration::from_secs(7_200),
            "a disk comes",
            now,
        )
        .unwrap();
        assert_eq!(silence["endsAt"], "2026-01-01T02:00:00Z");
        assert_eq!(
            silence["matchers"][1],
            json!({"name": "dc", "value": "chengdu-1", "isRegex": false})
        );
        assert!(parse_pair("dc").is_err());
    }
}
