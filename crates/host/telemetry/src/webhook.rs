//! Relays Alertmanager's notifications to the webhooks in `telemetry.receivers`.
//!
//! Alertmanager 0.25, the version in Debian 12, can neither read a webhook's URL from a file nor shape the request body, and
//! chat robots need both. So Alertmanager posts each notification to its own collector, which adds the credentials, renders
//! the template and sends one request. Grouping, deduplication and retries remain Alertmanager's work.

use std::io;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dujiang_api::telemetry::alerting;
use dujiang_api::telemetry::alerting::{ReceiverSpec, TemplateError};
use dujiang_pki::external_http_client;
use dujiang_service::text_file;
use jiff::Timestamp;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE};
use reqwest::{StatusCode, Url};
use ring::hmac::{self, HMAC_SHA256};
use serde_json::Value;

use crate::options::{CONNECT_TIMEOUT, Options};

/// The collector's endpoint for notifications. The receiver's name follows.
pub(crate) const RELAY_PATH: &str = "/v1/receivers";
/// The path of Debian's bundle of public CAs, which verifies an HTTPS webhook whose receiver sets no `ca_file`.
const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of the alert summaries in one notification. It leaves room for the rest of a template within the
/// 2,048 bytes of a `WeCom` text message.
const SUMMARY_BYTES_MAX: usize = 1_500;
/// How much of a webhook's response is read, which is far more than a chat robot sends.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Why a notification was not delivered. No message contains a credential.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeliveryError {
    #[error("cannot read {path}: {error}")]
    File { path: String, error: io::Error },
    #[error("the receiver has no valid URL")]
    Url,
    #[error("the webhook responded with status {0}")]
    Status(StatusCode),
    #[error("the webhook rejected the message with errcode {0}")]
    Rejected(i64),
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error(transparent)]
    Tls(#[from] dujiang_pki::Error),
    #[error(transparent)]
    Request(reqwest::Error),
}

impl From<reqwest::Error> for DeliveryError {
    fn from(error: reqwest::Error) -> Self {
        // A robot's URL contains its token.
        Self::Request(error.without_url())
    }
}

/// Sends one notification, which is in the format of Alertmanager's webhook payload.
///
/// The credentials are read for every notification, so that replacing a file needs no restart.
pub(crate) async fn deliver(
    options: &Options,
    receiver: &ReceiverSpec,
    notification: &Value,
) -> Result<(), DeliveryError> {
    let credential = |file: Option<&String>| {
        file.map(|file| read(&options.credentials_dir().join(file)))
            .transpose()
    };

    let url = credential(receiver.url_file.as_ref())?.or_else(|| receiver.url.clone());
    let mut url = url
        .and_then(|url| Url::parse(&url).ok())
        .ok_or(DeliveryError::Url)?;
    if let Some(secret) = credential(receiver.dingtalk_secret_file.as_ref())? {
        sign_for_dingtalk(&mut url, &secret, Timestamp::now());
    }

    let authorities = match url.scheme() {
        "https" => Some(read(Path::new(
            receiver.ca_file.as_deref().unwrap_or(SYSTEM_CAS),
        ))?),
        _ => None,
    };
    let client = external_http_client(&options.identity, authorities.as_deref())?
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(TIMEOUT)
        .build()?;

    let mut request = client
        .post(url)
        .header(CONTENT_TYPE, "application/json")
        .body(body(receiver, notification)?);
    if let Some(authorization) = credential(receiver.authorization_file.as_ref())? {
        request = request.header(AUTHORIZATION, authorization.as_bytes());
    }

    check_response(request.send().await?).await
}

fn read(path: &Path) -> Result<String, DeliveryError> {
    let text = text_file::read(path).map_err(|error| DeliveryError::File {
        path: path.display().to_string(),
        error,
    })?;
    Ok(text.trim().to_owned())
}

/// Adds the parameters that a `DingTalk` custom robot with the security setting "signature" requires: the time in
/// milliseconds, and the HMAC-SHA-256 of that time and the secret.
fn sign_for_dingtalk(url: &mut Url, secret: &str, now: Timestamp) {
    let timestamp = now.as_millisecond().to_string();
    let key = hmac::Key::new(HMAC_SHA256, secret.as_bytes());
    let signature = hmac::sign(&key, format!("{timestamp}\n{secret}").as_bytes());

    url.query_pairs_mut()
        .append_pair("timestamp", &timestamp)
        .append_pair("sign", &STANDARD.encode(signature));
}

fn body(receiver: &ReceiverSpec, notification: &Value) -> Result<String, TemplateError> {
    let Some(template) = &receiver.template else {
        return Ok(notification.to_string());
    };

    let text = |pointer| {
        let value = notification.pointer(pointer);
        value.and_then(Value::as_str).unwrap_or_default()
    };
    let values = [
        text("/status"),
        text("/commonLabels/severity"),
        text("/commonLabels/alertname"),
        &summaries(notification),
        text("/commonAnnotations/runbook_url"),
    ];
    alerting::render(template, values)
}

/// Joins the summaries of a notification's alerts, one per line. If some do not fit in `SUMMARY_BYTES_MAX`, their
/// number is appended, as in `(+3)`.
fn summaries(notification: &Value) -> String {
    // A notification that fires also lists the group's resolved alerts, which must not read as firing.
    let alerts = notification["alerts"].as_array().into_iter().flatten();
    let current = alerts.filter(|alert| alert["status"] == notification["status"]);

    let mut text = String::new();
    let mut omitted = 0;
    for summary in current.filter_map(|alert| alert["annotations"]["summary"].as_str()) {
        if text.len() + summary.len() > SUMMARY_BYTES_MAX {
            omitted += 1;
        } else {
            text.extend([summary, "\n"]);
        }
    }

    match omitted {
        0 => text.trim_end().to_owned(),
        _ => format!("{text}(+{omitted})"),
    }
}

/// Fails if a webhook's response reports an error. Besides the HTTP status, this checks the body: `DingTalk` and
/// `WeCom` robots report a wrong token or a rate limit with status 200 and a nonzero `errcode`.
async fn check_response(response: reqwest::Response) -> Result<(), DeliveryError> {
    if !response.status().is_success() {
        return Err(DeliveryError::Status(response.status()));
    }

    let body = dujiang_pki::read_limited(response, RESPONSE_BYTES_MAX).await?;
    let reply: Value = serde_json::from_slice(&body.bytes).unwrap_or_default();
    match reply["errcode"].as_i64() {
        None | Some(0) => Ok(()),
        Some(code) => Err(DeliveryError::Rejected(code)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The expected signature is from Python's `hmac` module.
    #[test]
    fn signs_as_dingtalk_requires() {
        let mut url = Url::parse("https://robot.example/send?access_token=t").unwrap();
        let now = Timestamp::from_millisecond(1_700_000_000_000).unwrap();
        sign_for_dingtalk(&mut url, "SECret", now);

        assert_eq!(
            url.query(),
            Some(
                "access_token=t&timestamp=1700000000000&sign=F55vlsAdc0a3mVDx%2F8L2Nr6l%2Bp28jgN7eSHFXdvW9I4%3D"
            )
        );
    }

    #[test]
    fn summarizes_firing_alerts_within_the_limit() {
        let alert =
            |status, summary| json!({"status": status, "annotations": {"summary": summary}});
        let long = "x".repeat(SUMMARY_BYTES_MAX);
        let alerts = [
            alert("firing", "a"),
            alert("resolved", "b"),
            alert("firing", &long),
            alert("firing", "c"),
        ];

        assert_eq!(
            summaries(&json!({"status": "firing", "alerts": alerts})),
            "a\nc\n(+1)"
        );
    }
}
