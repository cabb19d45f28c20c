//! `dujiang db feed`: declares change feeds, shows their state, and restarts them.

use std::collections::BTreeMap;

use dujiang_api::unit::change_feed::{ChangeFeed, ChangeFeedSpec, FeedState, USER_PREFIX};
use dujiang_client::Client;
use dujiang_commands::context::Context;
use dujiang_commands::edit::{self, edit};
use dujiang_commands::format;
use dujiang_commands::output::{self, Format};
use dujiang_commands::table::Table;
use dujiang_types::{AppId, Failure};

/// Deliver the changes of tables to Debezium
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang delete feed NAME` removes a feed.

Examples:
  dujiang db feed create sales --application shop --consumer warehouse --tables orders,items
  dujiang db feed status")]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Declare a feed, or change its backlog limit
    #[command(after_help = "\
Example:
  dujiang db feed create sales --application shop --consumer warehouse --tables orders,items")]
    Create {
        /// The feed
        name: String,
        /// The application whose database has the tables
        #[arg(long, value_name = "NAME")]
        application: AppId,
        /// The application that runs Debezium
        #[arg(long, value_name = "NAME")]
        consumer: AppId,
        /// The tables, separated by commas
        #[arg(long, value_name = "TABLE", value_delimiter = ',', required = true)]
        tables: Vec<String>,
        /// The size of unconfirmed changes at which the feed stops in a unit
        #[arg(long, value_name = "MIB", default_value_t = 1_024)]
        backlog_mib: u32,
    },
    /// Show each feed's state and lag in each unit, and why a feed has stopped
    #[command(after_help = "Example:\n  dujiang db feed status sales")]
    Status {
        /// Show only this feed
        name: Option<String>,
    },
    /// Print the properties of the Debezium connector for one unit
    #[command(after_help = "Example:\n  dujiang db feed config sales > connector.properties")]
    Config {
        /// The feed
        name: String,
        /// The unit, if the application has several
        #[arg(long)]
        unit: Option<String>,
    },
    /// Start a feed again in the units where it has stopped; the consumer then needs a new snapshot
    #[command(after_help = "Example:\n  dujiang db feed restart sales")]
    Restart {
        /// The feed
        name: String,
        /// Restart only in this unit, even if the feed has not stopped there; discards the unit's backlog
        #[arg(long)]
        unit: Option<String>,
    },
}

pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    context.block_on(execute(&context.client()?, &args.command, args.output))
}

async fn execute(client: &Client, command: &Command, format: Format) -> Result<(), Failure> {
    let feeds = client.resources::<ChangeFeedSpec>();
    let response = match command {
        Command::Status { name: None } => return print_status(&feeds.list(None).await?, format),
        Command::Status { name: Some(name) } => {
            return print_status(&[feeds.get(name).await?], format);
        }
        Command::Config { name, unit } => {
            return print_config(&feeds.get(name).await?, unit.as_deref(), format);
        }
        Command::Restart { name, unit } => {
            edit(client, name, |old| {
                restarted(edit::existing(old, name)?, unit.as_deref())
            })
            .await?
        }
        Command::Create {
            name,
            application,
            consumer,
            tables,
            backlog_mib,
        } => {
            let spec = |old: Option<ChangeFeed>| ChangeFeedSpec {
                application: application.clone(),
                consumer: consumer.clone(),
                tables: tables.clone(),
                backlog_mib: *backlog_mib,
                restarts: old.map_or_default(|old| old.spec.restarts),
            };
            edit(client, name, |old| Ok(spec(old))).await?
        }
    };

    edit::print::<ChangeFeedSpec>(response, format)
}

fn restarted(mut feed: ChangeFeed, only: Option<&str>) -> Result<ChangeFeedSpec, Failure> {
    let is_current = feed.status.observed_generation == feed.metadata.generation;
    let mut units = feed.status.units;
    units.retain(|unit, report| match only {
        Some(only) => only == unit,
        None => is_current && report.state == FeedState::Stopped,
    });
    if units.is_empty() {
        return Err(Failure::rejected("the feed has no unit to restart").hint(
            "see `dujiang db feed status`; `--unit` also restarts a feed that has not stopped",
        ));
    }

    for unit in units.into_keys() {
        let count = feed.spec.restarts.entry(unit).or_default();
        *count = count.saturating_add(1);
    }
    Ok(feed.spec)
}

fn print_status(feeds: &[ChangeFeed], format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(&feeds);
    }

    let mut table = Table::new(&["FEED", "UNIT", "STATE", "LAG", "BACKLOG", "LIMIT", "REASON"]);
    for feed in feeds {
        let mut units = feed.status.units.clone();
        if units.is_empty() {
            let summary = units.entry("-".to_owned()).or_default();
            summary.state = feed.status.state;
            summary.reason = feed
                .status
                .conditions
                .iter()
                .find(|condition| condition.kind == "Ready")
                .map(|ready| ready.reason.clone());
        }

        for (unit, report) in units {
            let cells = [
                Some(feed.path()),
                Some(unit),
                Some(format!("{:?}", report.state)),
                report.lag_s.map(|lag| format::period(lag.into())),
                report.backlog_bytes.map(format::bytes),
                report.limit_bytes.map(format::bytes),
                report.reason,
            ];
            table.row(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()).into()));
        }
    }

    table.print()
}

fn print_config(feed: &ChangeFeed, unit: Option<&str>, format: Format) -> Result<(), Failure> {
    let units = &feed.status.units;
    let mut matching = units
        .keys()
        .filter(|name| unit.is_none_or(|unit| unit == *name));
    let (Some(unit), None) = (matching.next(), matching.next()) else {
        let names = dujiang_types::validation::join(units.keys());
        return Err(Failure::usage("each unit needs its own connector")
            .hint(format!("add `--unit` with one of [{names}]")));
    };

    let name = format!("{}.{unit}", feed.name());
    let user = format!("{USER_PREFIX}{name}");
    let tables = feed.spec.tables.join(",");
    let properties = BTreeMap::from([
        (
            "connector.class",
            "io.debezium.connector.postgresql.PostgresConnector",
        ),
        ("database.dbname", feed.spec.application.as_str()),
        ("database.hostname", "${env:PGHOST}"),
        ("database.password", "${env:PGPASSWORD}"),
        ("database.port", "${env:PGPORT}"),
        ("database.user", user.as_str()),
        // Without heartbeats, Debezium confirms a transaction only when the next one arrives.
        ("heartbeat.interval.ms", "5000"),
        ("name", name.as_str()),
        ("plugin.name", "pgoutput"),
        ("skipped.operations", "none"),
        ("table.include.list", tables.as_str()),
        ("topic.prefix", name.as_str()),
    ]);

    match format {
        Format::Json => output::json(&properties),
        // The database's name is an id, which `output::line` would replace by a path.
        Format::Table => properties
            .iter()
            .try_for_each(|(key, value)| output::text(&format!("{key}={value}\n"))),
    }
}
