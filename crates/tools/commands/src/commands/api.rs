//! `dujiang api`: the catalog of APIs, their publication, subscriptions and deprecation.

use std::path::PathBuf;
use std::time::Duration;

use data_encoding::HEXLOWER;
use dujiang_api::Kind as _;
use dujiang_api::traffic::publication::{ApiSpec, PublicationZone, SubscriptionSpec};
use dujiang_client::{Client, Precondition};
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Failure};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::query;
use crate::context::Context;
use crate::edit::{self, edit, existing};
use crate::format::parse_duration;
use crate::output::{self, Format};
use crate::table::Table;

/// Publish an API, or subscribe to one
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang get apis` and `dujiang get subscriptions` list the catalog.

Examples:
  dujiang api create hello-v1 --application hello --version v1 --owner retail --prefix /v1/
  dujiang api publish hello-v1 --zone internal
  dujiang api subscribe hello-v1 --application mobile")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Add an API to the catalog
    #[command(
        after_help = "Example:\n  dujiang api create hello-v1 --application hello --version v1 --owner retail --prefix /v1/"
    )]
    Create(CreateArgs),
    /// Offer an API to production consumers; needs approval
    #[command(
        after_help = "Example:\n  dujiang api publish hello-v1 --zone dmz --hostname api.hello.example"
    )]
    Publish {
        /// The API
        name: String,
        /// Where the API is offered: to internal consumers, or in the DMZ
        #[arg(long, value_parser = ["internal", "dmz"])]
        zone: String,
        /// In the DMZ, the hostname at which holders of API keys call the API
        #[arg(long)]
        hostname: Option<String>,
    },
    /// Let an application or an external consumer call an API; needs approval if it is published
    #[command(
        after_help = "Example:\n  dujiang api subscribe hello-v1 --external partner --rate 20"
    )]
    Subscribe {
        /// The API; SCOPE/NAME if it lies in another environment
        api: String,
        /// The consuming application
        #[arg(
            long,
            value_name = "NAME",
            required_unless_present = "external",
            conflicts_with = "external"
        )]
        application: Option<AppId>,
        /// A name for an external consumer, whose API key is printed once; repeat to replace the key
        #[arg(long, value_name = "NAME")]
        external: Option<String>,
        /// The subscriber's limit in requests per second, at each gateway
        #[arg(long, value_name = "N", default_value_t = 100)]
        rate: u32,
    },
    /// Announce an API's end of life, and refuse new subscriptions
    #[command(
        after_help = "Example:\n  dujiang api deprecate hello-v1 --sunset 2027-06-30T00:00:00Z"
    )]
    Deprecate {
        /// The API
        name: String,
        /// The announced end of the API's life; delete the subscriptions to enforce it
        #[arg(long, value_name = "TIME")]
        sunset: Timestamp,
    },
    /// Show the subscribers, and whether they still call
    #[command(after_help = "Example:\n  dujiang api consumers hello-v1 --since 1h")]
    Consumers {
        /// The API
        name: AppId,
        /// The period in which requests are counted
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
        since: Duration,
    },
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    /// The API's name, which should include its version
    name: String,
    /// The application that serves it
    #[arg(long, value_name = "NAME")]
    application: AppId,
    /// The API's version
    #[arg(long = "version", value_name = "VERSION")]
    api_version: String,
    /// The responsible team
    #[arg(long)]
    owner: String,
    /// A path prefix that subscribers may call; repeatable
    #[arg(long, value_name = "PATH", required = true)]
    prefix: Vec<String>,
    /// The API's OpenAPI document, in JSON or YAML
    #[arg(long, value_name = "FILE")]
    openapi: Option<PathBuf>,
    /// A description of the API's purpose
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

/// Creates, publishes or deprecates an API in the catalog, subscribes to an API, or lists an API's consumers.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    let update = |name: &str, change: &dyn Fn(ApiSpec) -> ApiSpec| {
        context.block_on(edit(client, name, |old| {
            Ok(change(existing(old, name)?.spec))
        }))
    };
    let response = match &args.command {
        Command::Create(create) => {
            let document = json!({"spec": create.spec()?});
            context.call(client.dynamic(ApiSpec::PLURAL).put(
                &create.name,
                &document,
                Some(Precondition::Absent),
            ))
        }
        Command::Publish {
            name,
            zone,
            hostname,
        } => {
            let zone = Some(if zone == "dmz" {
                PublicationZone::Dmz
            } else {
                PublicationZone::Internal
            });
            update(name, &|api| ApiSpec {
                zone,
                hostname: hostname.clone(),
                ..api
            })
        }
        Command::Deprecate { name, sunset } => update(name, &|api| ApiSpec {
            sunset: Some(*sunset),
            ..api
        }),
        Command::Consumers { name, since } => {
            return context.block_on(consumers(client, name.as_str(), *since, args.output));
        }
        Command::Subscribe {
            api,
            application,
            external,
            rate,
        } => {
            let key = external
                .as_ref()
                .map(|_| HEXLOWER.encode(&rand::random::<[u8; 32]>()));
            let key_sha256 = key
                .as_ref()
                .map(|key| HEXLOWER.encode(&Sha256::digest(key)));
            let spec = SubscriptionSpec {
                api: api.clone(),
                application: application.clone(),
                key_sha256,
                requests_per_second: *rate,
            };

            let (_, api_name) = client.resolve(api)?;
            let name = external
                .clone()
                .or_else(|| Some(format!("{}-{api_name}", application.as_ref()?)))
                .unwrap_or_default();
            let mut response = context.block_on(edit(client, &name, |_| Ok(spec.clone())))?;
            match (key, args.output) {
                (Some(key), Format::Json) => response["api_key"] = key.into(),
                (Some(key), Format::Table) => output::line(format_args!("API key: {key}"))?,
                (None, _) => {}
            }

            return edit::print::<SubscriptionSpec>(response, args.output);
        }
    };

    edit::print::<ApiSpec>(response?, args.output)
}

impl CreateArgs {
    fn spec(&self) -> Result<ApiSpec, Failure> {
        let read = |path: &PathBuf| {
            let source = dujiang_standards::read_openapi(path).map_err(Failure::usage)?;
            serde_json::from_str(&source)
                .or_else(|_| dujiang_yaml::parse_foreign::<Value>(&source))
                .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))
        };
        Ok(ApiSpec {
            application: self.application.clone(),
            version: self.api_version.clone(),
            owner: self.owner.clone(),
            description: self.description.clone().unwrap_or_default(),
            prefixes: self.prefix.clone(),
            zone: None,
            hostname: None,
            sunset: None,
            openapi: self.openapi.as_ref().map(read).transpose()?,
        })
    }
}

/// A row of `dujiang api consumers`: one subscriber of an API, its limit in requests per second, and the number of its
/// requests within the selected period.
#[derive(Serialize)]
struct ApiUsage {
    consumer: String,
    subscription: String,
    requests_per_second: u32,
    requests: f64,
}

async fn consumers(
    client: &Client,
    api: &str,
    since: Duration,
    format: Format,
) -> Result<(), Failure> {
    let resource = client.resources::<ApiSpec>().get(api).await?;
    let api = resource.id();
    let calls = format!("dujiang_gateway_calls_total{{api=\"{api}\"}}");
    let seconds = since.as_secs().max(1);

    // `increase` misses the first sample of a series, and a rare caller may have no other sample.
    let new = format!("max_over_time({calls}[{seconds}s]) unless {calls} offset {seconds}s");
    let counts = query::instant(
        client,
        &format!("sum by (caller) (({new}) or increase({calls}[{seconds}s]))"),
    )
    .await?;

    let mut consumers = Vec::new();
    for subscription in client
        .unscoped()
        .resources::<SubscriptionSpec>()
        .list(None)
        .await?
    {
        let spec = &subscription.spec;
        if subscription.scope().resolve_id(&spec.api).as_deref() != Some(api) {
            continue;
        }

        let caller = spec
            .application
            .as_ref()
            .map_or(subscription.id(), AppId::as_str);
        let count = counts
            .iter()
            .find(|(labels, _)| labels.get("caller").is_some_and(|label| label == caller));
        consumers.push(ApiUsage {
            consumer: name_of(caller).to_owned(),
            subscription: subscription.path(),
            requests_per_second: spec.requests_per_second,
            requests: count.map_or(0.0, |(_, count)| count.ceil()),
        });
    }
    if format == Format::Json {
        return output::json(&consumers);
    }

    let mut table = Table::new(&["CONSUMER", "SUBSCRIPTION", "LIMIT", "REQUESTS"]);
    for usage in consumers {
        let limit = format!("{}/s", usage.requests_per_second);
        table.row(
            [
                usage.consumer,
                usage.subscription,
                limit,
                usage.requests.to_string(),
            ]
            .map(Into::into),
        );
    }

    table.print()
}
