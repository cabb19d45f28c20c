//! `dujiang wait`: polls resources of any kind until a condition holds.

use std::time::Duration;

use dujiang_service::retry::Retry;
use dujiang_types::Failure;
use serde_json::Value;

use crate::argument_error::ArgumentError;
use crate::context::Context;
use crate::format::{join, parse_duration};
use crate::output;
use crate::progress::Progress;
use crate::resources::{self, Selection, text};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Wait for a condition, a field value or a deletion
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang wait units --for condition=FullyReplicated
  dujiang wait unit unit-1 --for status.home=chengdu-2 --timeout 30s
  dujiang wait application shop --for delete")]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
    /// What all selected resources must reach: `condition=TYPE[=STATUS]`, FIELD.PATH=VALUE or delete
    #[arg(long = "for", value_name = "CONDITION", value_parser = Goal::parse)]
    goal: Goal,
    /// How long to wait before exiting with 1
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
}

#[derive(Debug, Clone, PartialEq)]
enum Goal {
    Deleted,
    Condition { kind: String, status: String },
    Field { path: String, value: String },
}

impl Goal {
    fn parse(text: &str) -> Result<Self, ArgumentError> {
        match text.split_once('=') {
            Some(("condition", condition)) => {
                let (kind, status) = condition.split_once('=').unwrap_or((condition, "True"));
                Ok(Self::Condition {
                    kind: kind.to_owned(),
                    status: status.to_owned(),
                })
            }
            Some((path, value)) => Ok(Self::Field {
                path: path.to_owned(),
                value: value.to_owned(),
            }),
            None if text == "delete" => Ok(Self::Deleted),
            None => Err(ArgumentError::Goal),
        }
    }

    /// Describes how a resource differs from the state that `dujiang wait` waits for. Returns `None` if the resource
    /// has reached that state.
    fn unmet(&self, resource: &Value) -> Option<String> {
        let (subject, actual, is_met) = match self {
            Self::Deleted => return Some(format!("{} still exists", resources::path(resource))),
            Self::Condition { kind, status } => {
                let mut conditions = resource["status"]["conditions"]
                    .as_array()
                    .into_iter()
                    .flatten();
                let condition = conditions
                    .find(|condition| text(&condition["type"]).eq_ignore_ascii_case(kind));
                let actual = condition.map(|condition| &condition["status"]);

                (
                    kind,
                    actual,
                    actual.is_some_and(|actual| text(actual).eq_ignore_ascii_case(status)),
                )
            }
            Self::Field { path, value } => {
                let actual = resource.pointer(&format!("/{}", path.replace('.', "/")));
                (
                    path,
                    actual,
                    actual.is_some_and(|actual| text(actual) == *value),
                )
            }
        };
        (!is_met).then(|| {
            format!(
                "{subject} of {} is {}",
                resources::path(resource),
                actual.map_or("not set".to_owned(), text)
            )
        })
    }
}

/// Polls the selected resources until all of them meet the goal in `--for`. Fails after `--timeout`.
pub fn run(
    Args {
        selection,
        goal,
        timeout,
    }: &Args,
    context: &Context,
) -> Result<(), Failure> {
    let client = selection.client(context)?;
    let progress = Progress::new();
    context.block_on(async {
        let kind = selection.kind(&client).await?;
        let mut retry = Retry::every(POLL_INTERVAL).within(*timeout);
        loop {
            let unmet = match selection.fetch(&client, &kind).await {
                Ok(items) if items.is_empty() && *goal != Goal::Deleted => {
                    format!("no {} found", kind.plural)
                }
                Ok(items) => join(items.iter().filter_map(|item| goal.unmet(item))),
                Err(error) => match error.status() {
                    Some(404) if *goal == Goal::Deleted => String::new(),
                    None | Some(404 | 503) => error.to_string(),
                    Some(_) => return Err(error.into()),
                },
            };
            if unmet.is_empty() {
                progress.clear();
                return output::line("condition met");
            }

            progress.update(&unmet);
            if !retry.pause().await {
                return Err(Failure::failed(format!(
                    "timed out after {} s: {unmet}",
                    timeout.as_secs()
                )));
            }
        }
    })
}
