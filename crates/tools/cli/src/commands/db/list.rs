//! The tables of `dujiang db`: databases, backups, copies and sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::unit::UnitSpec;
use dujiang_client::Method;
use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::Progress;
use dujiang_commands::table::{Cell, Table, Tone};
use dujiang_commands::{format, scopes};
use dujiang_database::report::{BackupStatus, DatabaseSession, DatabaseView};
use dujiang_database::series::{BackupType, Series, describe_windows};
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_types::{Failure, UnitId};
use jiff::Timestamp;
use serde::de::DeserializeOwned;

/// The timeout of API requests for which the control server must query agents or the backup repository.
pub(crate) const AGENT_TIMEOUT: Duration = Duration::from_secs(25);
const QUERY_CHARS_MAX: usize = 80;

#[derive(Debug, clap::Args)]
pub(super) struct UnitArgs {
    /// The unit
    unit: UnitId,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn get<T: DeserializeOwned>(path: &str, context: &Context) -> Result<T, Failure> {
    let client = context.client()?;
    let progress = Progress::new();
    progress.update("waiting for the agents");
    context.call(
        client
            .request(Method::GET, path)
            .timeout(AGENT_TIMEOUT)
            .json(),
    )
}

pub(super) fn view(unit: &UnitId, context: &Context) -> Result<DatabaseView, Failure> {
    let mut all: BTreeMap<UnitId, DatabaseView> = get("/v1/database-status", context)?;
    let id = scopes::qualify(&context.selected_scope()?, unit)?;

    all.remove(&id).ok_or_else(|| {
        Failure::failed(format!("there is no unit {unit}")).hint("see `dujiang db list`")
    })
}

pub(super) fn or_dash(text: String) -> Cell {
    if text.is_empty() {
        "-".into()
    } else {
        text.into()
    }
}

pub(super) fn databases(format: Format, context: &Context) -> Result<(), Failure> {
    let all: BTreeMap<UnitId, DatabaseView> = get("/v1/database-status", context)?;
    if format == Format::Json {
        return output::json(&all);
    }

    let units = context.call(context.client()?.resources::<UnitSpec>().list(None))?;
    let paths: BTreeMap<&str, String> = units.iter().map(|unit| (unit.id(), unit.path())).collect();

    let mut table = Table::new(&[
        "UNIT",
        "SLOTS",
        "HOME",
        "VERSION",
        "SIZE",
        "BACKUP",
        "VERIFIED",
        "RESTORABLE UNTIL",
        "PENDING RESTART",
    ]);

    for (unit, view) in &all {
        let age = |time: fn(&BackupStatus) -> Option<Timestamp>| match view.backups() {
            None if view.repository.is_none() => Cell::new("no repository", Tone::Bad),
            Some(status) if status.series.is_some() => time(status).map_or_else(
                || Cell::new("none", Tone::Warning),
                |at| format!("{} ago", format::age(Timestamp::now(), at)).into(),
            ),
            _ => Cell::new("unknown", Tone::Warning),
        };
        let reports = || view.replicas.values();
        table.row([
            paths
                .get(unit.as_str())
                .map_or(unit.as_str(), String::as_str)
                .into(),
            match &view.peer {
                Some(peer) if view.slots.is_empty() => {
                    format!("none (peer of {})", name_of(peer.as_str())).into()
                }
                _ => or_dash(join(&view.slots)),
            },
            view.home.as_str().into(),
            or_dash(join(
                reports()
                    .filter_map(|report| report.version.as_ref())
                    .collect::<BTreeSet<_>>(),
            )),
            or_dash(join(
                reports()
                    .filter_map(|report| report.bytes)
                    .max()
                    .map(format::bytes),
            )),
            age(BackupStatus::backed_up_at),
            age(BackupStatus::verified_at),
            age(BackupStatus::restorable_until),
            or_dash(join(
                reports()
                    .flat_map(|report| &report.pending_restart)
                    .collect::<BTreeSet<_>>(),
            )),
        ]);
    }

    table.print()?;
    for (unit, view) in all.iter().filter(|(_, view)| !view.slots.is_empty()) {
        if let Some(link) = view.replication {
            let path = paths
                .get(unit.as_str())
                .map_or(unit.as_str(), String::as_str);
            let lag = link
                .lag_bytes
                .map_or_else(|| "unknown".to_owned(), format::bytes);
            output::line(format_args!(
                "{path}: logical replication: {}, lag {lag}",
                link.state
            ))?;
        }
    }

    for (unit, view) in &all {
        let series = view.backups().and_then(|status| status.series.as_ref());
        for damage in series.map_or_default(Series::damage) {
            output::line(format_args!("{unit}: {damage}"))?;
        }

        let path = paths
            .get(unit.as_str())
            .map_or(unit.as_str(), String::as_str);
        for (dc, report) in &view.replicas {
            for extension in &report.missing_extensions {
                output::line(format_args!(
                    "{path}: the host in {dc} lacks the package of the extension {extension}"
                ))?;
            }
        }
    }

    let mut errors = all
        .iter()
        .filter_map(|(unit, view)| Some((unit, view.backups()?.error.as_ref()?)));
    errors.try_for_each(|(unit, error)| output::line(format_args!("{unit}: {error}")))
}

pub(super) fn backups(
    UnitArgs { unit, output }: &UnitArgs,
    context: &Context,
) -> Result<(), Failure> {
    let all: Vec<Series> = get(&format!("/v1/units/{unit}/backups"), context)?;
    if *output == Format::Json {
        return output::json(&all);
    }

    let mut table = Table::new(&[
        "SERIES", "BACKUP", "TYPE", "FINISHED", "SIZE", "STORED", "VERIFIED",
    ]);
    for (series, backup) in all
        .iter()
        .flat_map(|series| series.backups.iter().map(move |backup| (series, backup)))
    {
        table.row([
            series.name.as_str().into(),
            backup.label.as_str().into(),
            if backup.kind == BackupType::Full {
                "full"
            } else {
                "differential"
            }
            .into(),
            backup.finished_at.to_string().into(),
            format::bytes(backup.bytes).into(),
            format::bytes(backup.stored_bytes).into(),
            if backup.is_intact() {
                or_dash(join(backup.verified_at))
            } else {
                Cell::new("damaged", Tone::Bad)
            },
        ]);
    }

    table.print()?;
    all.iter()
        .filter_map(|series| series.error.as_ref())
        .try_for_each(output::line)?;
    for series in &all {
        for damage in series.damage() {
            output::line(format_args!("{}: {damage}", series.name))?;
        }
    }

    let view = view(unit, context)?;
    let Some(BackupStatus {
        series: Some(current),
        windows,
        ..
    }) = view.backups()
    else {
        return Ok(());
    };

    for series in all.iter().filter(|series| series.name != current.name) {
        if let Some(periods) = earlier_periods(series) {
            output::line(format_args!(
                "earlier series: {}; restorable: {periods}",
                series.name
            ))?;
        }
    }
    output::line(format_args!(
        "current series: {}; {}",
        current.name,
        describe_windows(windows)
    ))
}

/// The restorable periods of a series whose database has been replaced. The archive does not say when that happened.
fn earlier_periods(series: &Series) -> Option<String> {
    let windows = series.windows(Some(Timestamp::MAX));
    let periods = windows.iter().map(|window| {
        if window.until == Timestamp::MAX {
            format!("{:.0} until its database was replaced", window.from)
        } else {
            window.to_string()
        }
    });
    (!windows.is_empty()).then(|| join(periods))
}

pub(super) fn copies(
    UnitArgs { unit, output }: &UnitArgs,
    context: &Context,
) -> Result<(), Failure> {
    let view = view(unit, context)?;
    if *output == Format::Json {
        return output::json(
            &view
                .replicas
                .iter()
                .map(|(dc, replica)| (dc, &replica.copies))
                .collect::<BTreeMap<_, _>>(),
        );
    }

    let mut table = Table::new(&["COPY", "DC", "AS OF", "SOURCE"]);
    for (dc, copy) in view.copies() {
        let role = copy.primary_epoch.map_or_else(
            || "a standby".to_owned(),
            |epoch| format!("the primary of epoch {epoch}"),
        );
        let source = copy
            .backup
            .as_ref()
            .map_or(role, |label| format!("backup {label}"));
        table.row(
            [
                copy.name.clone(),
                dc.to_string(),
                copy.recovered_until
                    .map_or_else(|| "not opened yet".to_owned(), |at| format!("{at:.0}")),
                source,
            ]
            .map(Cell::from),
        );
    }

    table.print()
}

pub(super) fn sessions(
    UnitArgs { unit, output }: &UnitArgs,
    context: &Context,
) -> Result<(), Failure> {
    let sessions: Vec<DatabaseSession> = get(&format!("/v1/units/{unit}/sessions"), context)?;
    if *output == Format::Json {
        return output::json(&sessions);
    }

    let mut table = Table::new(&[
        "PID",
        "USER",
        "CLIENT",
        "STATE",
        "TRANSACTION",
        "WAITING FOR",
        "BLOCKED BY",
        "QUERY",
    ]);

    for session in sessions {
        // An application controls the query text, so remove control characters before printing it to the terminal.
        let query = session
            .query
            .split(|character: char| character.is_whitespace() || character.is_control())
            .filter(|word| !word.is_empty());
        let query: String = query
            .collect::<Vec<_>>()
            .join(" ")
            .chars()
            .take(QUERY_CHARS_MAX)
            .collect();

        let DatabaseSession {
            pid,
            user,
            client,
            state,
            transaction_ms,
            wait_event,
            blocked_by,
            ..
        } = session;

        let age = join(transaction_ms.map(format::seconds));
        table.row(
            [
                pid.to_string(),
                user,
                join(client),
                join(state),
                age,
                join(wait_event),
                join(blocked_by),
                query,
            ]
            .map(or_dash),
        );
    }

    table.print()
}

#[cfg(test)]
mod tests {
    use dujiang_database::series::BackupSet;

    use super::*;

    #[test]
    fn earlier_series_is_restorable_until_its_replacement() {
        let mut series = Series::default();
        assert_eq!(earlier_periods(&series), None);

        series.backups.push(BackupSet::default());
        assert_eq!(
            earlier_periods(&series).unwrap(),
            "1970-01-01T00:00:00Z until its database was replaced"
        );
    }
}
