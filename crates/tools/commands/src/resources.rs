//! Selects and prints resources of any kind, using only the API server's discovery document.

use std::time::Duration;

use dujiang_api::resource::discovery::{Discovery, KindInfo};
use dujiang_client::Client;
use dujiang_types::{Failure, Scope};
use serde::Serialize;
use serde_json::Value;

use crate::context::Context;
use crate::scopes::ListScope;
use crate::{format, output};

/// The timeout of an API request that may search the control plane's archive, where old operations, audit entries and
/// evidence are kept.
pub(crate) const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The value of `--output` in the commands that show resources: a table, JSON or YAML.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
#[expect(
    missing_docs,
    reason = "clap would print variant docs in every command's help"
)]
pub enum ResourceFormat {
    #[default]
    Table,
    Json,
    Yaml,
}

impl ResourceFormat {
    /// Prints `value` as JSON or YAML. For the table format, calls `text` to print the output instead.
    pub fn print(
        self,
        value: &impl Serialize,
        text: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match self {
            Self::Table => text(),
            Self::Json => output::json(value),
            Self::Yaml => output::yaml(value),
        }
    }
}

// Not a doc comment: clap would use it as the description of every command that flattens this.
#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Resource kind, plural or short name; see `dujiang api-resources`
    kind: String,
    /// Resource name, or SCOPE/NAME
    #[arg(conflicts_with = "all_scopes")]
    pub(crate) name: Option<String>,
    /// Label selector, such as zone=dmz,tier!=test,owner,!legacy
    #[arg(short = 'l', long, conflicts_with = "name", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) selector: Option<String>,
    #[command(flatten)]
    list_scope: ListScope,
}

impl Selection {
    pub(crate) fn client(&self, context: &Context) -> Result<Client, Failure> {
        self.list_scope.client(context)
    }

    pub(crate) async fn kind(&self, client: &Client) -> Result<KindInfo, Failure> {
        find_kind(&discover(client).await?, &self.kind).cloned()
    }

    /// Fetches the resources that the command line selects: the named one, or else all of the kind that match the label
    /// selector, if any. A name that does not exist is an error.
    pub(crate) async fn fetch(
        &self,
        client: &Client,
        kind: &KindInfo,
    ) -> Result<Vec<Value>, dujiang_client::Error> {
        let resources = client.dynamic(&kind.plural);
        match &self.name {
            Some(name) => Ok(vec![resources.get(name).await?]),
            None => resources.list(self.selector.as_deref()).await,
        }
    }

    /// Converts an error of [`Self::fetch`] to a failure. If a name was not found, the hint points to the other scopes.
    pub(crate) fn explain(&self, kind: &KindInfo, error: dujiang_client::Error) -> Failure {
        let is_missing = self.name.is_some() && error.status() == Some(404);
        let failure = Failure::from(error);
        if !is_missing || failure.hint.is_some() {
            return failure;
        }

        failure.hint(format!(
            "`dujiang get {} -A` lists all scopes; select another scope with `--scope SCOPE`",
            kind.plural
        ))
    }
}

/// Fetches the API server's discovery document, which describes the resource kinds that the server supports.
pub async fn discover(client: &Client) -> Result<Discovery, Failure> {
    Ok(client.get("/v1/api-resources").await?)
}

/// Finds the resource kind that the user means by `word`, which is the kind's name, plural or short name. Fails with a
/// usage error that lists the kinds if there is none.
pub fn find_kind<'a>(discovery: &'a Discovery, word: &str) -> Result<&'a KindInfo, Failure> {
    discovery.find(word).ok_or_else(|| {
        let plurals = format::join(discovery.kinds.iter().map(|kind| &kind.plural));
        Failure::usage(format!("unknown resource kind {word:?}"))
            .hint(format!("the kinds are {plurals}"))
    })
}

/// Reads `metadata.name` from a resource's JSON document; empty if the field is missing.
pub fn name(resource: &Value) -> &str {
    resource["metadata"]["name"].as_str().unwrap_or_default()
}

pub(crate) fn id(resource: &Value) -> &str {
    resource["metadata"]["id"]
        .as_str()
        .unwrap_or_else(|| name(resource))
}

/// Reads `metadata.scope`, the owner of a resource, from the resource's JSON document. A missing or invalid value gives
/// the platform scope.
pub fn scope(resource: &Value) -> Scope {
    text(&resource["metadata"]["scope"])
        .parse()
        .unwrap_or_default()
}

/// `SCOPE/NAME`, which addresses the resource whatever the client's scope is.
pub(crate) fn reference(resource: &Value) -> String {
    scope(resource).path_of(name(resource))
}

/// Formats a resource's name for display: `SCOPE/NAME`, or only the name if the resource is in a built-in scope.
pub fn path(resource: &Value) -> String {
    if scope(resource).is_built_in() {
        name(resource).to_owned()
    } else {
        reference(resource)
    }
}

/// Formats a JSON value for display: strings without quotes, and null as an empty string.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
