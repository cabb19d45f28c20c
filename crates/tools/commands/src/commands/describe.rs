//! `dujiang describe`: prints resources of any kind in detail, with conditions and events as tables.

use dujiang_types::Failure;
use serde_json::Value;

use crate::context::Context;
use crate::format;
use crate::output::{self, Paint};
use crate::resources::{Selection, path, text};
use crate::table::Table;

/// The lists in a resource's `status` that `dujiang describe` prints as tables, each with the fields that become its
/// columns.
const TABLES: [(&str, &[&str]); 2] = [
    ("conditions", &["type", "status", "since", "reason"]),
    ("events", &["at", "name", "reason"]),
];

/// Show the details of resources
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  dujiang describe unit unit-1\n  dujiang describe operation move-unit-1-0190f3"
)]
pub struct Args {
    #[command(flatten)]
    selection: Selection,
}

/// Prints the selected resources in detail, with their conditions and events as tables.
pub fn run(Args { selection }: &Args, context: &Context) -> Result<(), Failure> {
    let client = selection.client(context)?;
    let items = context.block_on(async {
        let kind = selection.kind(&client).await?;
        let fetched = selection.fetch(&client, &kind).await;
        fetched.map_err(|error| selection.explain(&kind, error))
    })?;
    if items.is_empty() {
        eprintln!("no resources found");
    }

    let descriptions: Vec<String> = items
        .into_iter()
        .map(|item| describe(item, Paint::stdout()))
        .collect();
    output::text(&descriptions.join("\n"))
}

fn describe(mut resource: Value, paint: Paint) -> String {
    let mut sections = Vec::new();
    for (field, columns) in TABLES {
        let Some(Value::Array(rows)) = resource["status"].get_mut(field).map(Value::take) else {
            continue;
        };

        let headings = columns.iter().map(|column| column.to_uppercase());
        let mut table = Table::with_headings(headings);
        for row in rows {
            table.row(columns.iter().map(|column| text(&row[column]).into()));
        }

        sections.push(format!("\n{}\n{}", paint.bold(field), table.render(paint)));
    }

    // The title identifies the resource by its name. `-o json` of `dujiang get` shows the id.
    resource["metadata"]["id"].take();

    let mut fields = Table::new(&[]);
    for section in ["metadata", "spec", "status"] {
        add_fields(&mut fields, 0, section, &resource[section]);
    }

    let title = paint.bold(format_args!(
        "{} {}",
        text(&resource["kind"]),
        path(&resource)
    ));
    format!("{title}\n{}{}", fields.render(paint), sections.concat())
}

/// Adds a JSON value to the output of `dujiang describe` as an indented tree, with one `label: value` row per field.
/// Empty fields are omitted.
fn add_fields(table: &mut Table, depth: usize, label: &str, value: &Value) {
    let (summary, children): (_, Vec<(String, &Value)>) = match value {
        Value::Object(fields) => (
            String::new(),
            fields
                .iter()
                .map(|(key, value)| (key.clone(), value))
                .collect(),
        ),
        Value::Array(items) if items.iter().any(Value::is_object) => (
            String::new(),
            items
                .iter()
                .enumerate()
                .map(|(index, item)| (format!("[{index}]"), item))
                .collect(),
        ),
        Value::Array(items) => (format::join(items.iter().map(text)), Vec::new()),
        scalar => (text(scalar), Vec::new()),
    };

    if !summary.is_empty() || !children.is_empty() {
        table.row([
            format!("{}{label}:", "  ".repeat(depth)).into(),
            summary.into(),
        ]);
    }

    for (label, child) in children {
        add_fields(table, depth + 1, &label, child);
    }
}
