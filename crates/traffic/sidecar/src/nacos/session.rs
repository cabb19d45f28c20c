//! Answers the requests on one connection of a Nacos client, and computes the pushes for that connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use data_encoding::HEXLOWER;
use dujiang_service::lock;
use dujiang_types::scope::name_of;
use dujiang_types::{Code, Problem};
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use serde_json::{Value, json};

use super::payload::Message;
use super::request::{
    DocumentKey, KnownDocument, Listening, Page, Publication, Registration, Request, ServiceKey,
    ServiceQuery,
};
use super::state::State;
use crate::registrations::Instance;

const RESULT_SUCCESS: u16 = 200;
const RESULT_FAILURE: u16 = 500;
const ERROR_CONFIG_NOT_FOUND: u16 = 300;
/// Nacos's error code for a type of request that the server does not know.
const ERROR_NO_HANDLER: u16 = 302;
/// The most services, and the most documents, that one connection watches.
const WATCHES_MAX: usize = 4_096;

/// Why a request gets an `ErrorResponse`.
struct Refusal {
    code: u16,
    message: String,
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self {
            code: problem.status,
            message: problem.detail,
        }
    }
}

pub(super) struct Session {
    pub(super) state: Arc<State>,
    /// The MD5 digest of each watched document, as the client has last been told.
    documents: Mutex<BTreeMap<DocumentKey, String>>,
    /// The instances of each watched service, as the client has last been told.
    services: Mutex<BTreeMap<ServiceKey, Vec<Instance>>>,
}

impl Session {
    pub(super) fn new(state: Arc<State>) -> Self {
        Self {
            state,
            documents: Mutex::default(),
            services: Mutex::default(),
        }
    }

    /// Answers one request. A refusal is also logged, because Nacos's clients write their log to a file of their own.
    pub(super) async fn respond(&self, request: &Message) -> Message {
        let mut response = self.handle(request).await.unwrap_or_else(|refusal| {
            tracing::warn!(
                request = request.kind,
                cause = refusal.message,
                "refused a Nacos request"
            );
            self.state.context.nacos_errors.inc();
            Message::new("ErrorResponse", failure(refusal.code, &refusal.message))
        });

        let has_failed = response.body.get("errorCode").is_some();
        response.body["resultCode"] = json!(if has_failed {
            RESULT_FAILURE
        } else {
            RESULT_SUCCESS
        });
        response.body["requestId"] = request.body["requestId"].clone();
        response
    }

    async fn handle(&self, message: &Message) -> Result<Message, Refusal> {
        let Some(request) = Request::parse(message)? else {
            let other = &message.kind;
            return Err(Refusal {
                code: ERROR_NO_HANDLER,
                message: format!(
                    "Dujiang does not support {other}; see the page Compatibility of its documentation"
                ),
            });
        };

        let (kind, body) = match request {
            Request::CheckServer => (
                "ServerCheckResponse",
                json!({"connectionId": random_id(), "supportAbilityNegotiation": false}),
            ),
            Request::CheckHealth => ("HealthCheckResponse", json!({})),

            Request::Register(change) => ("InstanceResponse", self.register(change)?),
            Request::RegisterBatch(change) => ("BatchInstanceResponse", self.register(change)?),
            Request::QueryService(query) => {
                ("QueryServiceResponse", self.query_service(query).await?)
            }
            Request::Subscribe(query) => {
                ("SubscribeServiceResponse", self.query_service(query).await?)
            }
            Request::ListServices(page) => ("ServiceListResponse", self.list_services(page).await?),

            Request::QueryDocument(key) => ("ConfigQueryResponse", self.query_document(&key)?),
            Request::Listen(change) => ("ConfigChangeBatchListenResponse", self.listen(change)?),
            Request::Publish(change) => ("ConfigPublishResponse", self.publish(change)?),
            Request::Remove(change) => ("ConfigRemoveResponse", self.publish(change)?),
        };

        Ok(Message::new(kind, body))
    }

    /// The pushes for everything that has changed since the client was last told. If a document or a service cannot be
    /// determined, the client keeps its last value.
    pub(super) fn pushes(&self) -> Vec<Message> {
        let mut pushes = Vec::new();

        for (key, told) in &mut *lock(&self.documents) {
            if let Ok(digest) = self.digest(key)
                && digest != *told
            {
                pushes.push(Message::new("ConfigChangeNotifyRequest", json!(key)));
                *told = digest;
            }
        }

        for (key, told) in &mut *lock(&self.services) {
            if let Ok(instances) = self.state.instances(&key.service_name)
                && instances != *told
            {
                pushes.push(Message::new(
                    "NotifySubscriberRequest",
                    service_info(key, &instances),
                ));
                *told = instances;
            }
        }

        for push in &mut pushes {
            push.body["requestId"] = random_id().into();
        }
        pushes
    }

    fn register(&self, registration: Registration) -> Result<Value, Problem> {
        let context = &self.state.context;
        lock(&context.registrations).register(
            name_of(&context.name),
            &registration.key.service_name,
            registration.instances,
        )?;
        self.state.changes.send_replace(());
        Ok(json!({"type": registration.operation}))
    }

    /// Answers a query. If the request has the field `subscribe`, also starts or ends the subscription.
    async fn query_service(&self, query: ServiceQuery) -> Result<Value, Problem> {
        let ServiceQuery { key, subscribe } = query;
        if subscribe == Some(false) {
            lock(&self.services).remove(&key);
            return Ok(service_info(&key, &[]));
        }

        let instances = self.state.discover(&key.service_name).await?;
        let response = service_info(&key, &instances);
        if subscribe == Some(true) {
            self.watch(&self.services, key, instances)?;
        }
        Ok(response)
    }

    async fn list_services(&self, page: Page) -> Result<Value, Problem> {
        self.state.wait_for_callees().await?;

        let mut names = lock(&self.state.directory).service_names();
        names.extend(
            lock(&self.state.context.registrations)
                .instances()
                .keys()
                .cloned(),
        );

        let skipped = page.number.saturating_sub(1).saturating_mul(page.size);
        let listed: Vec<&String> = names.iter().skip(skipped).take(page.size).collect();
        Ok(json!({"count": names.len(), "serviceNames": listed}))
    }

    fn query_document(&self, key: &DocumentKey) -> Result<Value, Problem> {
        let Some(content) = self.state.content(&key.group, &key.data_id)? else {
            return Ok(failure(
                ERROR_CONFIG_NOT_FOUND,
                "the document does not exist",
            ));
        };

        let content_type = match key.data_id.rsplit_once('.') {
            Some((_, "yaml" | "yml")) => "yaml",
            Some((_, known @ ("json" | "properties" | "xml" | "html"))) => known,
            _ => "text",
        };
        Ok(json!({"md5": md5(&content), "content": content, "contentType": content_type}))
    }

    /// Starts or ends the watches of several documents, and lists the documents of which the client has an outdated text.
    fn listen(&self, listening: Listening) -> Result<Value, Problem> {
        let mut changed = Vec::new();

        for KnownDocument { key, md5: known } in listening.documents {
            if listening.listen == Some(false) {
                lock(&self.documents).remove(&key);
                continue;
            }

            // One unreadable document must not end the watches of the other documents.
            let known = known.unwrap_or_default();
            let digest = self.digest(&key).unwrap_or_else(|_| known.clone());
            if digest != known {
                changed.push(key.clone());
            }
            self.watch(&self.documents, key, digest)?;
        }

        Ok(json!({"changedConfigs": changed}))
    }

    fn publish(&self, publication: Publication) -> Result<Value, Problem> {
        let Publication {
            key,
            content,
            expected_md5,
        } = publication;

        let current = self.digest(&key)?;
        if let Some(expected) = expected_md5
            && !expected.is_empty()
            && !current.is_empty()
            && expected != current
        {
            return Ok(failure(
                RESULT_FAILURE,
                "the document has changed since it was read",
            ));
        }

        let context = &self.state.context;
        lock(&context.registrations).publish(
            name_of(&context.name),
            &key.group,
            &key.data_id,
            content,
        )?;
        self.state.changes.send_replace(());
        Ok(json!({}))
    }

    /// The MD5 digest by which Nacos compares the texts of a document; empty if the document does not exist.
    fn digest(&self, key: &DocumentKey) -> Result<String, Problem> {
        let content = self.state.content(&key.group, &key.data_id)?;
        Ok(content.as_deref().map_or_default(md5))
    }

    fn watch<K: Ord, V>(
        &self,
        watches: &Mutex<BTreeMap<K, V>>,
        key: K,
        told: V,
    ) -> Result<(), Problem> {
        let mut watches = lock(watches);
        if watches.len() >= WATCHES_MAX && !watches.contains_key(&key) {
            return Err(Problem::new(
                Code::RequestTooLarge,
                format!("a client can watch at most {WATCHES_MAX} services, and as many documents"),
            ));
        }
        watches.insert(key, told);

        // The value may have changed between its computation and the start of the watch.
        self.state.changes.send_replace(());
        Ok(())
    }
}

fn service_info(key: &ServiceKey, instances: &[Instance]) -> Value {
    // A client ignores an answer that is older than its last answer, so this time must not follow the clock backward.
    static LAST_TIME_MS: AtomicI64 = AtomicI64::new(0);
    LAST_TIME_MS.fetch_max(Timestamp::now().as_millisecond(), Ordering::Relaxed);

    let name = format!("{}@@{}", key.group_name, key.service_name);
    let clusters = key.clusters.as_deref().unwrap_or_default();
    let cluster = clusters
        .split(',')
        .find(|cluster| !cluster.is_empty())
        .unwrap_or("DEFAULT");
    let host = |Instance { ip, port, metadata }: &Instance| {
        json!({
            "instanceId": format!("{ip}#{port}#{cluster}#{name}"), "ip": ip, "port": port, "metadata": metadata,
            "serviceName": name, "clusterName": cluster, "weight": 1.0, "healthy": true, "enabled": true, "ephemeral": true,
        })
    };

    json!({"serviceInfo": {
        "name": key.service_name, "groupName": key.group_name, "clusters": clusters, "cacheMillis": 10_000,
        "hosts": instances.iter().map(host).collect::<Vec<_>>(),
        "lastRefTime": LAST_TIME_MS.fetch_add(1, Ordering::Relaxed),
    }})
}

/// The body of a response that reports a failure.
fn failure(code: u16, message: &str) -> Value {
    json!({"errorCode": code, "message": message})
}

fn md5(content: &str) -> String {
    HEXLOWER.encode(&Md5::digest(content))
}

fn random_id() -> String {
    rand::random::<u64>().to_string()
}
