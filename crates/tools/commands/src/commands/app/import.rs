//! `dujiang app import`: translates a Compose file, and creates what its applications need before their deployment.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::service::ServiceSpec;
use dujiang_client::Client;
use dujiang_compose::{Options, Plan, Service};
use dujiang_release::project::PROJECT_FILE;
use dujiang_types::{DcId, Failure, ScopeLevel, parse_duration};
use tempfile::NamedTempFile;

use super::project::local_domain;
use crate::commands::config::import::{self as documents, Choices};
use crate::commands::service;
use crate::context::Context;
use crate::edit::{self, edit};
use crate::operations::{FollowOptions, StartOptions};
use crate::output::{self, Format};
use crate::provision::awaits_approval;
use crate::{format, scopes};

/// Translate a Compose file into dujiang.yaml, and create its databases, secrets and Nacos documents
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command can be repeated. It keeps an existing dujiang.yaml, and existing services, data, secrets and documents.

Examples:
  dujiang app import compose.yaml --dry-run
  dujiang app import compose.yaml --images vendor.tar --skip kibana")]
pub(super) struct ImportArgs {
    /// The Compose file
    file: PathBuf,
    /// An archive of `docker save` with the images; can be repeated [default: the images' registries]
    #[arg(long, value_name = "FILE")]
    images: Vec<PathBuf>,
    /// Services of the Compose file to leave out, comma-separated
    #[arg(long, value_name = "SERVICE", value_delimiter = ',')]
    skip: Vec<String>,
    /// The id of the Nacos namespace, if the SQL has documents of several
    #[arg(long, value_name = "ID")]
    namespace: Option<String>,
    /// The data centers of each new service, one or three [default: one in dev/test, and otherwise three]
    #[arg(long, value_name = "DC", value_delimiter = ',')]
    data_centers: Vec<DcId>,
    /// Only print the translation
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for each service, and for its data
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
}

pub(super) fn run(args: &ImportArgs, context: &Context) -> Result<(), Failure> {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        name.into_string().ok().zip(value.into_string().ok())
    };
    let options = Options {
        skipped: args.skip.clone(),
        images: args.images.clone(),
        namespace: args.namespace.clone(),
        domain: local_domain(&context.selected_scope()?),
        variables: std::env::vars_os().filter_map(text).collect(),
        is_dry_run: args.dry_run,
    };
    let mut plan = dujiang_compose::translate(&args.file, &options).map_err(Failure::usage)?;
    for service in &mut plan.services {
        service
            .spec
            .data_centers
            .extend(args.data_centers.iter().cloned());
    }
    let path = plan.root.join(PROJECT_FILE);
    if args.dry_run {
        return print(&plan);
    }

    let client = context.client()?;
    let client = &client.with_scope(&scopes::at_level(client.scope(), ScopeLevel::Environment)?);
    plan.notes
        .iter()
        .try_for_each(|note| output::line(format_args!("note: {note}")))?;
    if path.exists() {
        output::line(format_args!(
            "kept {}; --dry-run prints the translation",
            path.display()
        ))?;
    } else {
        std::fs::write(&path, &plan.project).map_err(Failure::file("write", &path))?;
        output::line(format_args!("wrote {}", path.display()))?;
    }

    let options = StartOptions {
        dry_run: false,
        no_wait: false,
        follow: FollowOptions {
            timeout: args.timeout,
            output: Format::Table,
        },
    };
    context.block_on(Box::pin(store_settings(client, &mut plan)))?;
    context.block_on(create_services(client, &plan.services, &options.follow))?;
    for service in &plan.services {
        load(service, &options, context)?;
    }
    output::line(format_args!(
        "next: dujiang app deploy {}",
        plan.root.display()
    ))
}

fn print(plan: &Plan) -> Result<(), Failure> {
    output::text(&plan.project)?;
    for Service {
        name, spec, dump, ..
    } in &plan.services
    {
        let parameters = spec
            .parameters
            .iter()
            .map(|(name, value)| format!(", {name}={value}"));
        let parameters = parameters.chain(spec.time_zone.iter().map(|zone| format!(", in {zone}")));
        let data = dump
            .as_ref()
            .map_or_default(|dump| format!(", with {} bytes of SQL", dump.len()));
        output::line(format_args!(
            "# service {name}: {}{}{data}",
            spec.class,
            String::from_iter(parameters)
        ))?;
    }
    if !plan.documents.documents.is_empty() {
        output::line(format_args!(
            "# documents: {}",
            format::join(plan.documents.documents.keys())
        ))?;
    }
    plan.notes
        .iter()
        .try_for_each(|note| output::line(format_args!("# note: {note}")))
}

/// Stores the secrets and the documents that the environment lacks.
async fn store_settings(client: &Client, plan: &mut Plan) -> Result<(), Failure> {
    for (name, secrets) in plan
        .secrets
        .iter()
        .filter(|(_, secrets)| !secrets.is_empty())
    {
        edit::ensure_application(client, name.as_str()).await?;
        let response = edit::<SecretSpec>(client, name.as_str(), |old| {
            let mut spec = old.map_or_default(|old| old.spec);
            for (key, value) in secrets {
                spec.secrets
                    .entry(key.clone())
                    .or_insert_with(|| value.clone());
            }
            Ok(spec)
        });
        edit::print::<SecretSpec>(response.await?, Format::Table)?;
    }

    let configs = client.resources::<ConfigSpec>().list(None).await?;
    let own = configs
        .iter()
        .filter(|config| config.scope() == client.scope());
    let stored: BTreeSet<&String> = own
        .flat_map(|config| config.spec.documents().keys())
        .collect();
    plan.documents
        .documents
        .retain(|key, _| !stored.contains(key));
    if plan.documents.documents.is_empty() {
        return Ok(());
    }

    let choices = Choices {
        applications: plan.secrets.keys().cloned().collect(),
        shared: plan.shared.clone(),
        secret: Vec::new(),
        dry_run: false,
    };
    documents::store(&plan.documents, &choices, client, Format::Table).await
}

/// Creates the missing services, which start at the same time.
async fn create_services(
    client: &Client,
    services: &[Service],
    options: &FollowOptions,
) -> Result<(), Failure> {
    let mut responses = Vec::new();
    for Service { name, spec, .. } in services {
        let response = edit::<ServiceSpec>(client, name.as_str(), |old| match old {
            Some(old) if old.spec.class != spec.class => Err(Failure::rejected(format!(
                "services/{name} exists, with another class"
            ))
            .hint("rename the service in the Compose file")),
            old => Ok(old.map_or_else(|| spec.clone(), |old| old.spec)),
        });
        responses.push((name, response.await?));
    }

    let is_awaiting = responses
        .iter()
        .any(|(_, response)| awaits_approval(response));
    for (name, response) in responses {
        service::settings::follow(client, name, response, options).await?;
    }
    if is_awaiting {
        return Err(Failure::rejected("the services await approval")
            .hint("run this command again after the approval"));
    }
    Ok(())
}

fn load(service: &Service, options: &StartOptions, context: &Context) -> Result<(), Failure> {
    let Some(dump) = &service.dump else {
        return Ok(());
    };
    let file =
        NamedTempFile::new().and_then(|mut file| file.write_all(dump.as_bytes()).map(|()| file));
    let file = file.map_err(|error| Failure::because("cannot write a temporary file", &error))?;

    // Like the image, the class runs the scripts only in empty schemas.
    match service::import(&service.name, file.path(), options, context) {
        Err(failure) if failure.to_string().contains("is not empty") => {
            output::line(format_args!("services/{} keeps its data", service.name))
        }
        outcome => outcome,
    }
}
