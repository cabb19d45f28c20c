//! Typed and dynamic access to the resources of one kind.

use std::marker::PhantomData;

use dujiang_api::resource::ResourceList;
use dujiang_api::{Kind, Object};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::Client;
use crate::error::Error;
use crate::events::EventStream;
use crate::request::{Precondition, Request};

/// The resources of one kind, decoded as `T`.
#[derive(Debug, Clone)]
pub struct Resources<T> {
    client: Client,
    plural: String,
    dry_run: bool,
    item: PhantomData<fn() -> T>,
}

impl Client {
    /// The resources of a kind known at compile time.
    pub fn resources<K: Kind>(&self) -> Resources<Object<K>> {
        Resources {
            client: self.clone(),
            plural: K::PLURAL.to_owned(),
            dry_run: false,
            item: PhantomData,
        }
    }

    /// The resources of a kind found through discovery, as JSON.
    pub fn dynamic(&self, plural: &str) -> Resources<Value> {
        Resources {
            client: self.clone(),
            plural: plural.to_owned(),
            dry_run: false,
            item: PhantomData,
        }
    }
}

impl<T: DeserializeOwned> Resources<T> {
    /// Makes writes run admission without committing.
    #[must_use]
    pub fn dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Gets a resource.
    pub async fn get(&self, name: &str) -> Result<T, Error> {
        self.client.get(&self.path(name)?).await
    }

    /// Gets a resource, or `None` if it does not exist.
    pub async fn get_opt(&self, name: &str) -> Result<Option<T>, Error> {
        self.client.get_opt(&self.path(name)?).await
    }

    /// Lists all pages of resources that match a label selector such as `zone=dmz,!canary`.
    pub async fn list(&self, selector: Option<&str>) -> Result<Vec<T>, Error> {
        let mut items = Vec::new();
        let mut after = None::<String>;
        loop {
            let mut request = self
                .client
                .request(Method::GET, &format!("/v1/{}", self.plural));
            for (name, value) in [("selector", selector), ("after", after.as_deref())] {
                if let Some(value) = value {
                    request = request.query(name, value);
                }
            }

            let page: ResourceList<T> = request.json().await?;
            items.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(items);
            }
        }
    }

    /// Creates or updates a resource from a document that has at least a `spec`.
    pub async fn put(
        &self,
        name: &str,
        document: &impl Serialize,
        precondition: Option<Precondition>,
    ) -> Result<T, Error> {
        self.write(Method::PUT, name)?
            .precondition(precondition)
            .body(document)
            .json()
            .await
    }

    /// Deletes a resource. If the deletion is pending, returns the operation that awaits approval or the resource
    /// that awaits its finalizers.
    pub async fn delete(
        &self,
        name: &str,
        precondition: Option<Precondition>,
    ) -> Result<Option<Value>, Error> {
        self.write(Method::DELETE, name)?
            .precondition(precondition)
            .json()
            .await
    }

    /// Watches the kind: one `snapshot` event, then `put` and `delete` events.
    pub async fn watch(&self) -> Result<EventStream, Error> {
        self.client
            .request(Method::GET, "/v1/watch")
            .query("kinds", &self.plural)
            .events()
            .await
    }

    fn write(&self, method: Method, name: &str) -> Result<Request, Error> {
        let request = self.client.request(method, &self.path(name)?);
        Ok(if self.dry_run {
            request.query("dry_run", "true")
        } else {
            request
        })
    }

    /// Rejects names that would address a different resource.
    fn path(&self, name: &str) -> Result<String, Error> {
        if name.is_empty() || name.starts_with('.') || name.contains(['/', '\\', '?', '#', '%']) {
            return Err(Error::Config(format!(
                "{name:?} is not a valid resource name"
            )));
        }
        Ok(format!("/v1/{}/{name}", self.plural))
    }
}
