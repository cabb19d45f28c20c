//! Typed requests for operations, and for the status of the platform.

use dujiang_api::operation::{Operation, OperationSpec, Params};
use dujiang_api::status::Status;
use reqwest::Method;

use crate::client::Client;
use crate::error::Error;
use crate::request::{OPERATIONS, Request};

impl Client {
    /// Requests an operation, and returns the operation without waiting for its end.
    pub async fn submit(&self, params: &impl Params) -> Result<Operation, Error> {
        self.submit_spec(&OperationSpec::new(params)).await
    }

    /// Like [`Self::submit`], for an operation whose type is known only at run time.
    pub async fn submit_spec(&self, spec: &OperationSpec) -> Result<Operation, Error> {
        self.submission(spec).json().await
    }

    /// Returns the unsent request for an operation, so that the caller can make the request a dry run.
    pub fn submission(&self, spec: &OperationSpec) -> Request {
        self.request(Method::POST, OPERATIONS).body(spec)
    }

    /// Gets the operation `name`. Fails with status 404 if the operation does not exist.
    pub async fn operation(&self, name: &str) -> Result<Operation, Error> {
        self.resources::<OperationSpec>().get(name).await
    }

    /// Returns the unsent request for an action on the operation `name`: `approve`, `reject`, `pause`, `resume` or
    /// `cancel`.
    pub fn operation_action(&self, name: &str, action: &str) -> Request {
        self.request(Method::POST, &format!("{OPERATIONS}/{name}/{action}"))
    }

    /// Gets the status of the platform's units, hosts and gateways.
    pub async fn platform_status(&self) -> Result<Status, Error> {
        self.get("/v1/status").await
    }
}
