//! The server's verdicts as lines for a terminal: the headline, each problem with its remedy, and the data at risk.

use dujiang_api::status::summary::{Problem, Subject, Summary};
use dujiang_api::status::verdict::Health;
use dujiang_api::status::{Status, UnitView};
use dujiang_api::unit::Phase;
use jiff::Timestamp;

use crate::format;
use crate::table::{Cell, DEFAULT_WIDTH, Tone};

fn tone(state: Health) -> Tone {
    match state {
        Health::Healthy => Tone::Good,
        Health::Degraded => Tone::Warning,
        Health::Unavailable | Health::Unknown => Tone::Bad,
    }
}

/// The headline in the color of its state; `None` if the status has no summary.
pub(crate) fn headline(summary: &Summary) -> Option<Cell> {
    (!summary.headline.is_empty()).then(|| Cell::new(summary.headline.clone(), tone(summary.state)))
}

/// Describes a problem in one line, with its cause.
pub fn describe(problem: &Problem) -> String {
    if problem.detail.is_empty() {
        problem.title.clone()
    } else {
        format!("{}: {}", problem.title, problem.detail)
    }
}

/// Adds notes on the problems of applications, backups and data centers. The other problems have more detailed
/// notes of their own.
pub(crate) fn problem_notes(status: &Status, add: &mut impl FnMut(Tone, String)) {
    for problem in &status.summary.problems {
        if matches!(
            problem.subject,
            Subject::Application | Subject::Backups | Subject::DataCenter | Subject::Drain
        ) {
            add(tone(problem.state), describe(problem));
            if !problem.starting {
                add_remedy(&problem.next.to_string(), add);
            }
        }
    }
}

/// Adds notes that describe a unit's fault, the data that a failover could lose now, and the remedy.
pub(crate) fn fault_notes(view: &UnitView, add: &mut impl FnMut(Tone, String)) {
    let health = &view.health;
    let Some(fault) = &health.fault else {
        return;
    };

    let name = view.unit.path();
    let place = fault.host.as_ref().map(|host| format!(" on {host}"));
    let place = place.unwrap_or_default();
    let state = health.state;
    let tone = if health.planned {
        Tone::Warning
    } else {
        tone(state)
    };
    add(tone, format!("{name} is {state}{place}: {}", fault.message));

    if !view.is_home_reporting() && view.rpo.at_risk_bytes != Some(0) {
        let loss = loss_since(view.rpo.at_risk_since);
        let home = &view.unit.status.home;
        add(tone, format!("without {home}, {name} may lose {loss}"));
    }
    add_remedy(&fault.advice(), add);
}

fn add_remedy(advice: &str, add: &mut impl FnMut(Tone, String)) {
    for line in remedy_lines(advice) {
        add(Tone::Plain, line);
    }
}

/// The lines that give a remedy. A command that would be wrapped gets a line of its own, so that it can be copied.
pub fn remedy_lines(advice: &str) -> Vec<String> {
    let text = format!("remedy: {advice}");
    match text.split_once(" `") {
        Some((words, command)) if text.len() > DEFAULT_WIDTH => {
            vec![words.to_owned(), format!("`{command}")]
        }
        _ => vec![text],
    }
}

/// The upper bound of a loss, as the object of "may lose".
pub fn loss_since(since: Option<Timestamp>) -> String {
    match since {
        Some(since) => format!("every commit since {since:.0}"),
        None => "an unknown amount".to_owned(),
    }
}

/// What would happen if the unit's home failed at the time `now`.
pub(crate) fn failover_outcome(view: &UnitView, now: Timestamp) -> Cell {
    let rpo = &view.rpo;
    if view.unit.status.phase != Phase::Serving {
        return "-".into();
    }

    let is_lossless = rpo.at_risk_bytes == Some(0);
    let loss = match rpo.at_risk_since {
        _ if is_lossless => "no loss".to_owned(),
        Some(since) if view.is_home_reporting() => {
            let ms = u64::try_from(now.duration_since(since).as_millis()).unwrap_or_default();
            // Rounded up, because the figure is an upper bound.
            let time = format::seconds(ms.next_multiple_of(1_000));
            format!("may lose up to {time} of commits")
        }
        since => format!("may lose {}", loss_since(since)),
    };

    match (&rpo.to, &rpo.obstacle) {
        (None, _) => {
            let reason = rpo.reason.trim_start_matches("nothing-lost: ");
            Cell::new(format!("manual failover, {loss}: {reason}"), Tone::Bad)
        }
        (Some(_), Some(obstacle)) => Cell::new(
            format!("stops until operators act, {loss}: {obstacle}"),
            Tone::Warning,
        ),
        (Some(to), None) => {
            let tone = if is_lossless { Tone::Good } else { Tone::Bad };
            Cell::new(format!("{to} takes over, {loss}"), tone)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_a_long_remedy_stays_in_one_line() {
        let command = "`dujiang unit losses unit-1 --scope union/core/production`";
        assert_eq!(remedy_lines(&format!("run {command}")).len(), 1);
        assert_eq!(
            remedy_lines(&format!(
                "follow the runbook RestoreUnresolved, and run {command}"
            )),
            [
                "remedy: follow the runbook RestoreUnresolved, and run",
                command
            ]
        );
    }
}
