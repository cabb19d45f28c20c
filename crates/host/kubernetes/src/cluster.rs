//! The few requests to the Kubernetes API that the runtime needs. The objects that it applies are untyped.

use std::time::Duration;

use dujiang_types::error::chain;
use futures_util::AsyncBufRead;
use jiff::Timestamp;
use k8s_openapi::api::core::v1;
use kube::api::{
    Api, ApiResource, DeleteParams, GetParams, ListParams, LogParams, Patch, PatchParams,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::Request;
use kube::{Client, Config, ResourceExt as _};
use serde_json::Value;

use crate::pods::Pod;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const FIELD_MANAGER: &str = "dujiang";

/// Where to begin reading a container's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogStart {
    Beginning,
    SecondsAgo(u64),
    /// At this time on the node's clock, rounded to the nearest second.
    At(Timestamp),
}

/// The error of a failed connection or request to the Kubernetes API, as a message that includes all of its causes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Kubernetes: {0}")]
pub(crate) struct ClusterError(String);

pub(crate) fn failed(error: impl std::error::Error) -> ClusterError {
    ClusterError(chain(&error))
}

/// The string at a JSON pointer; empty if there is none.
pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// A request builder for the Kubernetes API path of all objects of `kind` in `namespace`. An empty `namespace` means
/// the whole cluster.
fn collection(kind: &str, namespace: &str) -> Request {
    let (group, plural) = match kind {
        "Deployment" => ("apis/apps/v1", "deployments".to_owned()),
        "StatefulSet" => ("apis/apps/v1", "statefulsets".to_owned()),
        "NetworkPolicy" => ("apis/networking.k8s.io/v1", "networkpolicies".to_owned()),
        _ => ("api/v1", format!("{}s", kind.to_lowercase())),
    };
    let scope = if namespace.is_empty() {
        String::new()
    } else {
        format!("namespaces/{namespace}/")
    };

    Request::new(format!("/{group}/{scope}{plural}"))
}

#[derive(Clone)]
pub(crate) struct Cluster(Client);

impl Cluster {
    pub(crate) async fn connect(kubeconfig: &str) -> Result<Self, ClusterError> {
        // The library reads the file itself, so that it can resolve the relative paths within.
        dujiang_service::files::read_credential(kubeconfig.as_ref())
            .map_err(|error| ClusterError(format!("cannot read {kubeconfig}: {error}")))?;
        let kubeconfig = Kubeconfig::read_from(kubeconfig).map_err(failed)?;
        let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
            .await
            .map_err(failed)?;
        Client::try_from(config).map(Self).map_err(failed)
    }

    /// A client for listing and watching the Pods in all namespaces of the Kubernetes cluster.
    pub(crate) fn pods(&self) -> Api<Pod> {
        Api::all_with(self.0.clone(), &ApiResource::erase::<v1::Pod>(&()))
    }

    async fn send(
        &self,
        request: Result<http::Request<Vec<u8>>, kube::core::request::Error>,
    ) -> Result<Value, ClusterError> {
        let response =
            tokio::time::timeout(REQUEST_TIMEOUT, self.0.request(request.map_err(failed)?)).await;
        response.map_err(failed)?.map_err(failed)
    }

    /// Creates or updates an object with server-side apply.
    pub(crate) async fn apply(&self, object: &Value) -> Result<(), ClusterError> {
        let collection = collection(text(object, "/kind"), text(object, "/metadata/namespace"));
        let params = PatchParams::apply(FIELD_MANAGER);
        self.send(collection.patch(
            text(object, "/metadata/name"),
            &params.force(),
            &Patch::Apply(object),
        ))
        .await
        .map(drop)
    }

    /// Merges `patch` into a Pod.
    pub(crate) async fn patch(&self, pod: &Pod, patch: Value) -> Result<(), ClusterError> {
        let pods = collection("Pod", &pod.namespace().unwrap_or_default());
        let patch = Patch::Merge(patch);

        self.send(pods.patch(&pod.name_any(), &PatchParams::default(), &patch))
            .await
            .map(drop)
    }

    /// The objects of all namespaces that match a label selector.
    pub(crate) async fn list(
        &self,
        kind: &str,
        selector: &str,
    ) -> Result<Vec<Value>, ClusterError> {
        let mut list = self
            .send(collection(kind, "").list(&ListParams::default().labels(selector)))
            .await?;
        serde_json::from_value(list["items"].take()).map_err(failed)
    }

    pub(crate) async fn pod(&self, namespace: &str, name: &str) -> Result<Pod, ClusterError> {
        let request = collection("Pod", namespace).get(name, &GetParams::default());
        serde_json::from_value(self.send(request).await?).map_err(failed)
    }

    pub(crate) async fn delete(&self, kind: &str, object: &Value) -> Result<(), ClusterError> {
        let collection = collection(kind, text(object, "/metadata/namespace"));
        self.send(collection.delete(text(object, "/metadata/name"), &DeleteParams::background()))
            .await
            .map(drop)
    }

    /// Follows a container's log. Unless `start` is the beginning, each line has the kubelet's timestamp before it.
    pub(crate) async fn logs(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        start: LogStart,
    ) -> Result<impl AsyncBufRead + use<>, ClusterError> {
        let container = Some(container.to_owned());
        let (since_seconds, since_time) = match start {
            LogStart::Beginning => (None, None),
            LogStart::SecondsAgo(seconds) => (Some(seconds.cast_signed()), None),
            // The client has its own version of jiff, with the same range.
            LogStart::At(time) => (
                None,
                k8s_openapi::jiff::Timestamp::from_nanosecond(time.as_nanosecond()).ok(),
            ),
        };
        let params = LogParams {
            container,
            since_seconds,
            since_time,
            follow: true,
            timestamps: start != LogStart::Beginning,
            ..LogParams::default()
        };

        self.0
            .request_stream(
                collection("Pod", namespace)
                    .logs(pod, &params)
                    .map_err(failed)?,
            )
            .await
            .map_err(failed)
    }
}
