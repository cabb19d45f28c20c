//! Exports log lines with Grafana Loki's push API.

use std::collections::BTreeMap;

use dujiang_types::HostId;
use serde_json::{Value, json};

use crate::exporter::Exporter;
use crate::line::Line;
use crate::store::Logs;

impl Logs {
    /// Exports local lines to Loki at `url` until cancelled, resuming from the stored offset.
    pub async fn send_to_loki(&self, from: HostId, url: &str, client: reqwest::Client) {
        let url = format!("{}/loki/api/v1/push", url.trim_end_matches('/'));
        let body = |lines: &[Line]| Some(push(lines));
        Exporter {
            name: "loki",
            url,
            client,
            logs: self.clone(),
            body,
        }
        .run(from)
        .await;
    }
}

/// Builds a push request. To limit cardinality, only data center, process, unit and level are labels; other
/// fields go into the JSON line.
fn push(lines: &[Line]) -> Value {
    let mut streams: BTreeMap<BTreeMap<&str, &str>, Vec<Value>> = BTreeMap::new();
    for line in lines {
        let mut labels = BTreeMap::from([
            ("dc", line.dc.as_str()),
            ("process", &line.process),
            ("level", line.level.as_str()),
        ]);
        labels.extend(line.unit.as_ref().map(|unit| ("unit", unit.as_str())));

        let mut text: serde_json::Map<String, Value> = line.fields.clone().into_iter().collect();
        text.insert("message".to_owned(), line.message.as_str().into());
        text.extend(
            line.trace
                .as_ref()
                .map(|trace| ("trace".to_owned(), trace.as_str().into())),
        );

        let entry = json!([
            line.time.as_nanosecond().to_string(),
            Value::Object(text).to_string()
        ]);
        streams.entry(labels).or_default().push(entry);
    }

    let streams = streams
        .into_iter()
        .map(|(labels, values)| json!({"stream": labels, "values": values}));
    json!({"streams": streams.collect::<Vec<_>>()})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::line;

    #[test]
    fn builds_push_request() {
        let mut first = line("2026-12-18T10:00:00.000000001Z", "one");
        first.fields.insert("a".to_owned(), 1.into());
        first.trace = Some("4bf9".to_owned());

        let mut other = line("2026-12-18T10:00:00Z", "other");
        other.unit = None;

        let pushed = push(&[first, line("2026-12-18T10:00:01Z", "two"), other]);
        let expected = json!({"streams": [
            {"stream": {"dc": "chengdu-1", "process": "shop", "level": "info"}, "values": [
                ["1797588000000000000", "{\"message\":\"other\"}"]]},
            {"stream": {"dc": "chengdu-1", "process": "shop", "level": "info", "unit": "unit-1"}, "values": [
                ["1797588000000000001", "{\"a\":1,\"message\":\"one\",\"trace\":\"4bf9\"}"],
                ["1797588001000000000", "{\"message\":\"two\"}"]]},
        ]});
        assert_eq!(pushed, expected);
    }
}
