//! The requests of Nacos's clients that the sidecar answers.
//!
//! The clients differ in the fields that they add, omit or set to null, so only the fields that an answer needs are read.

use dujiang_types::{Code, Problem};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::payload::Message;
use crate::registrations::Instance;

#[derive(Debug, PartialEq)]
pub(super) enum Request {
    CheckServer,
    CheckHealth,
    Register(Registration),
    RegisterBatch(Registration),
    QueryService(ServiceQuery),
    Subscribe(ServiceQuery),
    ListServices(Page),
    QueryDocument(DocumentKey),
    Listen(Listening),
    Publish(Publication),
    Remove(Publication),
}

impl Request {
    /// Returns `None` if the sidecar does not support this kind of request.
    pub(super) fn parse(Message { kind, body }: &Message) -> Result<Option<Self>, Problem> {
        Ok(Some(match kind.as_str() {
            "ServerCheckRequest" => Self::CheckServer,
            "HealthCheckRequest" => Self::CheckHealth,
            "InstanceRequest" => Self::Register(Registration::parse(body)?),
            "BatchInstanceRequest" => Self::RegisterBatch(Registration::parse(body)?),
            "ServiceQueryRequest" => Self::QueryService(ServiceQuery::parse(body)?),
            "SubscribeServiceRequest" => Self::Subscribe(ServiceQuery::parse(body)?),
            "ServiceListRequest" => Self::ListServices(parse(body)?),
            "ConfigQueryRequest" => Self::QueryDocument(parse(body)?),
            "ConfigBatchListenRequest" => Self::Listen(parse(body)?),
            "ConfigPublishRequest" => Self::Publish(parse(body)?),
            "ConfigRemoveRequest" => Self::Remove(parse(body)?),
            _ => return Ok(None),
        }))
    }
}

/// The name under which a client watches a document. The sidecar only repeats the namespace, `tenant`, in its answers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DocumentKey {
    pub(super) data_id: String,
    pub(super) group: String,
    pub(super) tenant: Option<String>,
}

/// The name under which a client watches a service. The sidecar only repeats the group and the clusters in its answers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ServiceKey {
    pub(super) service_name: String,
    pub(super) group_name: String,
    #[serde(alias = "cluster")]
    pub(super) clusters: Option<String>,
}

/// Replaces the instances that the program has registered for a service.
#[derive(Debug, PartialEq)]
pub(super) struct Registration {
    pub(super) key: ServiceKey,
    pub(super) operation: Operation,
    pub(super) instances: Vec<Instance>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Operation {
    #[serde(rename = "registerInstance")]
    Register,
    #[serde(rename = "batchRegisterInstance")]
    RegisterBatch,
    #[serde(rename = "deregisterInstance")]
    Deregister,
}

impl Registration {
    fn parse(body: &Value) -> Result<Self, Problem> {
        let key = parse(body)?;
        let operation = Operation::deserialize(&body["type"]).map_err(|_| {
            Problem::new(
                Code::RequestInvalid,
                "the type of the registration is unknown",
            )
        })?;
        let instances = match operation {
            Operation::Register => vec![parse(&body["instance"])?],
            Operation::RegisterBatch => parse(&body["instances"])?,
            Operation::Deregister => Vec::new(),
        };

        Ok(Self {
            key,
            operation,
            instances,
        })
    }
}

/// Asks for the instances of a service.
#[derive(Debug, PartialEq)]
pub(super) struct ServiceQuery {
    pub(super) key: ServiceKey,
    /// Whether a subscription starts or ends; `None` for a plain query.
    pub(super) subscribe: Option<bool>,
}

impl ServiceQuery {
    fn parse(body: &Value) -> Result<Self, Problem> {
        Ok(Self {
            key: parse(body)?,
            subscribe: body["subscribe"].as_bool(),
        })
    }
}

/// A part of the list of services.
#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct Page {
    /// The first page has the number 1.
    #[serde(rename = "pageNo")]
    pub(super) number: usize,
    #[serde(rename = "pageSize")]
    pub(super) size: usize,
}

/// Starts or ends the watches of several documents.
#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct Listening {
    /// The watches end only if the value is `false`.
    pub(super) listen: Option<bool>,
    #[serde(rename = "configListenContexts")]
    pub(super) documents: Vec<KnownDocument>,
}

#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct KnownDocument {
    #[serde(flatten)]
    pub(super) key: DocumentKey,
    /// The digest of the text that the client has.
    pub(super) md5: Option<String>,
}

/// Stores a document, or removes the document if there is no content.
#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct Publication {
    #[serde(flatten)]
    pub(super) key: DocumentKey,
    pub(super) content: Option<String>,
    /// Unless this digest is empty, the client wants to replace only the text with this digest.
    #[serde(rename = "casMd5")]
    pub(super) expected_md5: Option<String>,
}

fn parse<T: DeserializeOwned>(value: &Value) -> Result<T, Problem> {
    T::deserialize(value).map_err(|error| {
        Problem::new(
            Code::RequestInvalid,
            format!("the request is malformed: {error}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn request(kind: &str, body: Value) -> Result<Option<Request>, Problem> {
        Request::parse(&Message::new(kind, body))
    }

    #[test]
    fn accepts_extra_missing_and_null_fields() {
        let body = json!({"module": "config", "configListenContexts": [{"dataId": "a", "group": "g", "md5": null, "size": 1}]});
        let Ok(Some(Request::Listen(listening))) = request("ConfigBatchListenRequest", body) else {
            panic!("the watch is refused");
        };
        assert_eq!(listening.listen, None);
        assert_eq!(listening.documents[0].key.data_id, "a");

        let body = json!({"serviceName": "s", "groupName": "g", "cluster": "c", "type": "deregisterInstance", "instance": null});
        let Ok(Some(Request::Register(registration))) = request("InstanceRequest", body) else {
            panic!("the deregistration is refused");
        };
        assert_eq!(registration.operation, Operation::Deregister);
        assert_eq!(registration.key.clusters.as_deref(), Some("c"));
    }

    #[test]
    fn distinguishes_unsupported_from_malformed() {
        assert!(matches!(
            request("LockOperationRequest", json!({})),
            Ok(None)
        ));
        assert!(request("ConfigQueryRequest", json!({})).is_err());
    }
}
