//! `dujiang get`: lists or watches resources of any kind, with the columns that the kind declares.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::backup::archive::Period;
use dujiang_api::resource::discovery::KindInfo;
use dujiang_api::resource::{Deleted, ResourceList};
use dujiang_client::{Client, Event, Method};
use dujiang_types::{Failure, ScopeLevel};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::context::Context;
use crate::output::Paint;
use crate::resources::{ARCHIVE_TIMEOUT, ResourceFormat, Selection, id, name, scope, text};
use crate::table::{Cell, Table};
use crate::{format, names, output};

const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// List or watch resources
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang get units
  dujiang get unit unit-1 -o yaml
  dujiang get applications -l zone=internal
  dujiang get machines --scope emei/loans
  dujiang get environment emei/loans/dev
  dujiang get invoices --period 2026-11
  dujiang get operations -A --watch")]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
    /// After listing, print each change until Ctrl-C; -o json prints JSON lines
    #[arg(short, long)]
    watch: bool,
    /// List the finished operations, invoices or adjustments of a month or day in UTC, including archived ones
    #[arg(long, value_name = "DATE", conflicts_with_all = ["name", "watch"])]
    period: Option<Period>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: ResourceFormat,
}

/// Lists or watches resources of one kind, and prints them as a table, JSON or YAML.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = args.selection.client(context)?;
    context.block_on(async {
        let kind = args.selection.kind(&client).await?;
        if args.watch {
            return watch(args, &client, &kind).await;
        }

        let items = match &args.period {
            Some(period) => search(args, &client, &kind, period).await?,
            None => args
                .selection
                .fetch(&client, &kind)
                .await
                .map_err(|error| args.selection.explain(&kind, error))?,
        };
        let value = if args.selection.name.is_some() {
            json!(items[0])
        } else {
            json!(items)
        };
        args.output.print(&value, || {
            if items.is_empty() {
                eprintln!("no {} found", kind.plural);
                return Ok(());
            }

            let mut table = Table::with_headings(headings(&kind));
            for item in &items {
                table.row(row(&kind, item).into_iter().map(Cell::from));
            }

            table.print()
        })
    })
}

async fn search(
    args: &Args,
    client: &Client,
    kind: &KindInfo,
    period: &Period,
) -> Result<Vec<Value>, Failure> {
    let request = client
        .request(Method::GET, &format!("/v1/{}", kind.plural))
        .query("period", period.as_str())
        .query(
            "selector",
            args.selection.selector.as_deref().unwrap_or_default(),
        )
        .timeout(ARCHIVE_TIMEOUT);

    Ok(request.json::<ResourceList<Value>>().await?.items)
}

fn headings(kind: &KindInfo) -> Vec<String> {
    let columns = kind.columns.iter().map(|column| column.name.as_str());
    let scope = (kind.level != ScopeLevel::Platform).then_some("SCOPE");

    ["NAME"]
        .into_iter()
        .chain(columns)
        .chain(scope)
        .chain(["AGE"])
        .map(str::to_uppercase)
        .collect()
}

fn row(kind: &KindInfo, resource: &Value) -> Vec<String> {
    let created_at = text(&resource["metadata"]["created_at"]).parse();
    let mut age =
        created_at.map_or_else(|_| "-".to_owned(), |at| format::age(Timestamp::now(), at));
    if !resource["metadata"]["deleted_at"].is_null() {
        age += " (deleted)";
    }
    let owner = scope(resource);
    let cells = kind.columns.iter().map(|column| column.cell(resource));
    let columns = cells.map(|cell| names::shorten_within(&owner, &cell));
    let scope = (kind.level != ScopeLevel::Platform).then(|| owner.to_string());

    [name(resource).to_owned()]
        .into_iter()
        .chain(columns)
        .chain(scope)
        .chain([age])
        .collect()
}

async fn watch(args: &Args, client: &Client, kind: &KindInfo) -> Result<(), Failure> {
    let (client, selected) = match &args.selection.name {
        Some(reference) => {
            let (client, name) = client.resolve(reference)?;
            (client, Some(name))
        }
        None => (client.clone(), None),
    };
    let connect = async || {
        let request = client
            .request(Method::GET, "/v1/watch")
            .query("kinds", &kind.plural);
        let selector = args.selection.selector.iter();
        selector
            .fold(request, |request, selector| {
                request.query("selector", selector)
            })
            .events()
            .await
    };

    let mut events = connect().await?;
    let mut resources = BTreeMap::new();
    let mut widths = Vec::new();
    loop {
        while let Ok(event) = events.next().await {
            let mut changes = update(&mut resources, &event)?;
            changes.retain(|(_, item)| {
                selected.is_none_or(|selected| selected == name(item) || selected == id(item))
            });
            print_changes(&changes, args.output, kind, &mut widths)?;
        }
        events = loop {
            tokio::time::sleep(RECONNECT_DELAY).await;
            match connect().await {
                Err(error) if error.status().is_none_or(|status| status >= 500) => {
                    eprintln!("{error}; retrying");
                }
                result => break result?,
            }
        };
    }
}

/// Applies an event of `dujiang get --watch` to `resources`, the local copy of the watched resources by id. Returns
/// each changed resource with `added`, `modified` or `deleted`. A snapshot after a reconnect yields only the
/// differences.
fn update(
    resources: &mut BTreeMap<String, Value>,
    event: &Event,
) -> Result<Vec<(&'static str, Value)>, Failure> {
    let (items, deleted): (Vec<Value>, Vec<String>) = match event.name.as_str() {
        "snapshot" => {
            let items = event.json::<ResourceList<Value>>()?.items;
            let deleted = resources
                .keys()
                .filter(|old| items.iter().all(|item| id(item) != *old))
                .cloned()
                .collect();
            (items, deleted)
        }
        "put" => (vec![event.json()?], Vec::new()),
        "delete" => (Vec::new(), vec![event.json::<Deleted>()?.name]),
        _ => return Ok(Vec::new()),
    };

    let mut changes: Vec<_> = deleted
        .iter()
        .filter_map(|name| Some(("deleted", resources.remove(name)?)))
        .collect();
    for item in items {
        match resources.insert(id(&item).to_owned(), item.clone()) {
            None => changes.push(("added", item)),
            Some(old) if old != item => changes.push(("modified", item)),
            Some(_) => {}
        }
    }

    Ok(changes)
}

/// Prints a batch of watch events in the given format. For a table, `widths` holds the widest cell of each column so
/// far, which keeps successive rows aligned.
fn print_changes(
    changes: &[(&str, Value)],
    format: ResourceFormat,
    kind: &KindInfo,
    widths: &mut Vec<usize>,
) -> Result<(), Failure> {
    let mut documents = changes
        .iter()
        .map(|(event, resource)| json!({"event": event, "resource": resource}));
    match format {
        ResourceFormat::Json => documents.try_for_each(|document| output::json_line(&document)),
        ResourceFormat::Yaml => {
            documents.try_for_each(|document| output::line("---").and(output::yaml(&document)))
        }
        ResourceFormat::Table => {
            let header = widths.is_empty().then(|| ("EVENT", headings(kind)));
            let mut table = Table::new(&[]);
            for (event, cells) in header.into_iter().chain(
                changes
                    .iter()
                    .map(|(event, item)| (*event, row(kind, item))),
            ) {
                widths.resize(cells.len(), 0);
                let padded = cells.iter().zip(&mut *widths).map(|(cell, width)| {
                    *width = cell.chars().count().max(*width);
                    format!("{cell:0$}", *width)
                });
                table.row(
                    [format!("{event:8}")]
                        .into_iter()
                        .chain(padded)
                        .map(Cell::from),
                );
            }

            // Each batch would be fitted differently, so a row of a stream always takes one line.
            output::text(&table.render(Paint::none()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_snapshot_yields_only_differences() {
        let mut resources = BTreeMap::new();
        let mut snapshot = |items: [(&str, u8); 3]| {
            let items = items.map(|(name, spec)| json!({"metadata": {"name": name}, "spec": spec}));
            let event = Event {
                name: "snapshot".to_owned(),
                data: json!({"revision": 1, "items": items}).to_string(),
            };
            format::join(
                update(&mut resources, &event)
                    .unwrap()
                    .iter()
                    .map(|(change, item)| format!("{change} {}", name(item))),
            )
        };

        assert_eq!(
            snapshot([("a", 1), ("b", 1), ("c", 1)]),
            "added a, added b, added c"
        );
        assert_eq!(
            snapshot([("b", 1), ("c", 2), ("d", 1)]),
            "deleted a, modified c, added d"
        );
    }
}
