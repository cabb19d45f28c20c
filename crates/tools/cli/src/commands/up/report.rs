//! The output of `dujiang up`: progress, summary and later changes of units, on a terminal or through the pipe of
//! `--detach`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::status::Status;
use dujiang_api::status::summary::Summary as Verdict;
use dujiang_api::unit::Phase;
use dujiang_client::Client;
use dujiang_commands::format::seconds;
use dujiang_commands::output::{self, Format, Paint};
use dujiang_commands::progress::Progress;
use dujiang_commands::table::Table;
use dujiang_commands::verdicts;
use dujiang_install::Reporter;
use dujiang_install::first_user::{FirstUser, PASSWORD_HINT};
use dujiang_types::Failure;
use serde::{Deserialize, Serialize};

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// A ready platform's endpoints; the JSON output of `up`. Times are milliseconds since the command started.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) platform: String,
    pub(super) data_centers: usize,
    pub(super) units: usize,
    /// The server's verdict on the platform when the summary was complete.
    pub(super) verdict: Verdict,
    pub(super) control: String,
    pub(super) console: Vec<String>,
    /// The platform's first user, with the one-time password for signing in to the console. Set only on the start that
    /// creates the user.
    pub(super) first_user: Option<FirstUser>,
    /// The URLs at which clients reach the gateways, as pairs of host name and URL.
    pub(super) gateways: Vec<(String, String)>,
    pub(super) dmz_gateways: Vec<String>,
    pub(super) data: PathBuf,
    pub(super) serving_ms: u64,
    pub(super) smoke_test: Option<String>,
    pub(super) smoke_test_error: Option<String>,
    pub(super) smoke_test_ms: u64,
    /// When the summary was complete: after the smoke test, the deployments and the start of the demonstration.
    pub(super) ready_ms: u64,
    /// The projects that `up --deploy` has deployed or found already deployed, as pairs of directory name and
    /// application URLs.
    pub(super) deployed: Vec<(String, Vec<String>)>,
    pub(super) demonstration: Option<Welcome>,
    pub(super) demonstration_error: Option<String>,
}

/// What the program of `up --demo` adds to the summary that `up` prints: the web sites to visit, a description and the
/// next steps.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    sites: Vec<Site>,
    /// The text that describes the demonstration in the summary that `dujiang up` prints.
    description: String,
    next_steps: Vec<String>,
}

/// A web site of a demonstration, and the made-up user who can sign in to it.
#[derive(Debug, Serialize, Deserialize)]
struct Site {
    name: String,
    url: String,
    user: String,
    password: String,
}

/// A message with which the local platform's supervisor reports the startup to the user. With `--detach`, each message
/// is one JSON line in the pipe from the background process to the waiting command.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Progress(String),
    Note(String),
    Ready(Box<Summary>),
    /// The platform did not become ready, for the given reason: the wait for its units timed out, or a schema migration
    /// failed. The supervisor keeps the processes running, so the units may still begin to serve. The supervisor does
    /// not try the schema migrations afterwards, and sends no `Ready` message.
    NotReady(String),
    /// The background supervisor has ended. `Ok(true)` means that it ran the platform and stopped it, and `Ok(false)`
    /// that another supervisor was already running the platform.
    Exited(Result<bool, Failure>),
}

/// The destination of the supervisor's startup messages: the user's terminal or, in the background process of `up
/// --detach`, the pipe to the waiting command.
pub(super) enum Output {
    Terminal(Box<Terminal>),
    Pipe,
}

/// Shows the startup messages of `dujiang up` to the user: progress and notes on standard error, and the summary on
/// standard output.
pub(super) struct Terminal {
    format: Format,
    /// Whether `up` was started with `--detach`. The summary then says to stop the platform with `dujiang down` instead
    /// of Ctrl-C.
    is_detached: bool,
    spinner: Progress,
    /// The progress messages that were already printed as lines, because standard error is not a terminal. Kept so that
    /// each message is printed only once.
    printed: RefCell<BTreeSet<String>>,
}

impl Terminal {
    pub(super) fn new(format: Format, is_detached: bool) -> Self {
        Self {
            format,
            is_detached,
            spinner: Progress::new(),
            printed: RefCell::default(),
        }
    }

    /// Shows a progress message beside the spinner or, in a file or a pipe, prints it once as a line.
    fn progress(&self, message: &str) {
        if io::stderr().is_terminal() {
            self.spinner.update(message);
        } else if self.printed.borrow_mut().insert(message.to_owned()) {
            let _ = writeln!(io::stderr(), "{}", wrap(message));
        }
    }
}

/// Breaks a paragraph into lines of at most 100 columns.
fn wrap(text: &str) -> String {
    let mut table = Table::new(&[]);
    table.row([text.into()]);
    let lines = table.always_fitted().render(Paint::none());
    lines.trim_end().to_owned()
}

impl Reporter for Output {
    fn progress(&self, message: &str) {
        self.send(&Message::Progress(message.to_owned()));
    }

    fn note(&self, line: &str) {
        self.send(&Message::Note(line.to_owned()));
    }
}

impl Output {
    /// Prints a message on the terminal, or writes it to the pipe as a JSON line. Write errors are ignored, because a
    /// closed output must not stop the platform.
    pub(super) fn send(&self, message: &Message) {
        let Self::Terminal(terminal) = self else {
            return drop(output::json_line(message));
        };
        if let Message::Progress(text) = message {
            return terminal.progress(text);
        }

        terminal.spinner.clear();
        match message {
            Message::Note(line) => drop(writeln!(io::stderr(), "{}", wrap(line))),
            Message::NotReady(reason) => {
                self.note(&format!("not ready: {reason}"));
                self.note(
                    "The processes keep running, but the remaining steps of the start are skipped. \
                     Remove the cause, stop the platform, and start it again.",
                );
            }
            Message::Ready(summary) if terminal.format == Format::Json => {
                drop(output::json(summary));
            }
            Message::Ready(summary) => drop(output::line(
                summary.render(Paint::stdout(), terminal.is_detached),
            )),
            Message::Progress(_) | Message::Exited(_) => {}
        }
    }

    /// Prints a line whenever a unit that has served changes its phase, home or epoch, and the headline whenever the
    /// platform ceases to be ready or becomes ready again. While nothing happens, the summary stays the last output.
    pub(super) async fn report_changes(&self, client: &Client, mut is_ready: bool) -> ! {
        if !matches!(self, Self::Terminal(terminal) if terminal.format == Format::Table) {
            std::future::pending::<!>().await;
        }

        let mut lines = BTreeMap::new();
        loop {
            let status = client.platform_status().await;
            if let Ok(Status { summary, .. }) = &status
                && summary.is_ready() != is_ready
            {
                is_ready = !is_ready;
                let _ = output::line(wrap(&summary.headline));
            }

            for (id, view) in status.map_or_default(|status| status.units) {
                let unit = &view.unit.status;
                if unit.phase != Phase::Serving && !lines.contains_key(&id) {
                    continue;
                }

                let line = format!(
                    "{} {} in {} (epoch {})",
                    view.unit.path(),
                    unit.phase,
                    unit.home,
                    unit.epoch
                );
                if lines
                    .insert(id, line.clone())
                    .is_some_and(|previous| previous != line)
                {
                    let _ = output::line(line);
                }
            }
            tokio::time::sleep(STATUS_INTERVAL).await;
        }
    }
}

impl Summary {
    fn render(&self, paint: Paint, is_detached: bool) -> String {
        let name = paint.bold(&self.platform);
        let ready = if self.verdict.is_ready() {
            paint.green("is ready")
        } else {
            paint.red("is running, but not ready")
        };
        let time = seconds(self.ready_ms);
        let rows = self.rows(paint).into_iter();
        let rows: Vec<String> = rows
            .map(|(label, value)| format!("  {label:<12} {value}"))
            .collect();
        let mut paragraphs = vec![
            format!(
                "{name} {ready}: {} data centers, {} units ({time})",
                self.data_centers, self.units
            ),
            rows.join("\n"),
            self.render_verdict(),
        ];

        for error in [&self.smoke_test_error, &self.demonstration_error]
            .into_iter()
            .flatten()
        {
            paragraphs.push(paint.red(wrap(error)));
        }

        // A smoke test returns a summary line, optionally followed by an example command.
        let example = self
            .smoke_test
            .as_ref()
            .and_then(|text| text.trim_end().split_once('\n'));
        if let Some(welcome) = &self.demonstration {
            let steps = (1..).zip(&welcome.next_steps);
            let steps: Vec<String> = steps
                .map(|(number, step): (u32, _)| format!("  {number}. {step}"))
                .collect();
            paragraphs.push(wrap(&welcome.description));
            paragraphs.push(format!(
                "{}\n{}",
                paint.bold("Next steps:"),
                steps.join("\n")
            ));
        } else if let Some((_, command)) = example {
            paragraphs.push(format!("Try it:\n{command}"));
        }

        let stop = if is_detached {
            "`dujiang down`"
        } else {
            "Ctrl-C"
        };
        paragraphs.push(format!(
            "The platform keeps running. {stop} stops it, and keeps its data."
        ));
        paragraphs.join("\n\n")
    }

    /// The headline, followed by the cause and the remedy of the most serious problem.
    fn render_verdict(&self) -> String {
        let verdict = &self.verdict;
        if verdict.headline.is_empty() {
            return "The state of the platform is unknown; see `dujiang status`.".to_owned();
        }

        let mut lines = vec![wrap(&verdict.headline)];
        if let Some(problem) = verdict.problems.iter().find(|problem| !problem.starting) {
            lines.push(wrap(&verdicts::describe(problem)));
            lines.extend(verdicts::remedy_lines(&problem.next.to_string()));
        }
        lines.join("\n")
    }

    /// The labels and values of the summary's table, beginning with what a person opens in a browser.
    fn rows(&self, paint: Paint) -> Vec<(&str, String)> {
        let mut rows = Vec::new();
        if !self.console.is_empty() {
            rows.push(("console", paint.cyan(self.console.join(" "))));
        }

        if let Some(FirstUser {
            name,
            one_time_password,
        }) = &self.first_user
        {
            let password = paint.bold(one_time_password);
            rows.push((
                "  sign in",
                format!("{name}, one-time password {password} (shown only once)"),
            ));
        } else if !self.console.is_empty() {
            rows.push(("  sign in", PASSWORD_HINT.to_owned()));
        }

        if let Some(welcome) = &self.demonstration {
            for site in &welcome.sites {
                rows.push((site.name.as_str(), paint.cyan(&site.url)));
                rows.push((
                    "  sign in",
                    format!("{}, password {}", site.user, paint.bold(&site.password)),
                ));
            }
        } else {
            for (project, urls) in self.deployed.iter().filter(|(_, urls)| !urls.is_empty()) {
                rows.push((project.as_str(), urls.join(" ")));
            }
        }

        for (index, (dc, url)) in self.gateways.iter().enumerate() {
            let label = if index == 0 { "gateways" } else { "" };
            rows.push((label, format!("{url}  {dc}")));
        }
        if !self.dmz_gateways.is_empty() {
            rows.push(("DMZ", self.dmz_gateways.join(" ")));
        }

        rows.push(("API", format!("{}  (/openapi.json)", self.control)));
        rows.push(("data", self.data.display().to_string()));
        rows.push(("logs", "dujiang logs -f".to_owned()));
        if let Some(result) = self
            .smoke_test
            .as_ref()
            .and_then(|text| text.lines().next())
        {
            rows.push(("smoke test", result.to_owned()));
        }

        rows
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn summary(demonstration: &serde_json::Value) -> Summary {
        serde_json::from_value(json!({
            "platform": "example", "data_centers": 3, "units": 3, "control": "https://127.0.1.1:7000",
            "console": ["http://127.0.1.1:7080"], "gateways": [["a", "https://127.0.11.1:8080"]], "dmz_gateways": [],
            "data": "/var/lib/dujiang", "serving_ms": 9000, "smoke_test_ms": 9100, "ready_ms": 12_500,
            "smoke_test": "one order\ncurl https://shop", "deployed": [["shop", ["https://127.0.11.1:8080/shop/"]]],
            "demonstration": demonstration,
            "verdict": {"state": "healthy", "headline": "All 3 units are serving; no data at risk", "problems": []},
        }))
        .unwrap()
    }

    #[test]
    fn summary_of_demonstration_fits_and_ends_with_how_to_stop() {
        let welcome = json!({
            "sites": [{"name": "shop", "url": "http://127.0.2.1:7090/", "user": "li", "password": "secret"}],
            "description": "All orders are made up. ".repeat(9), "next_steps": ["Look.", "Order."],
        });
        let text = summary(&welcome).render(Paint::none(), false);

        assert!(text.lines().all(|line| line.len() <= 100), "{text}");
        assert!(
            text.contains("li, password secret") && text.contains("  2. Order."),
            "{text}"
        );
        assert!(!text.contains("curl") && !text.contains("/shop/"), "{text}");
        assert!(text.lines().last().unwrap().contains("Ctrl-C"), "{text}");
    }

    #[test]
    fn summary_says_ready_only_if_the_verdict_does() {
        let mut summary = summary(&json!(null));
        let text = summary.render(Paint::none(), true);
        assert!(text.starts_with("example is ready: 3"), "{text}");

        summary.verdict = serde_json::from_value(json!({"state": "unavailable", "headline": "Some customers cannot be served",
            "problems": [{"subject": "application", "id": "shop", "state": "unavailable", "interrupts": true, "starting": false,
                "title": "shop has no ready instance", "next": {"command": "dujiang app logs shop"}}]}))
        .unwrap();
        let text = summary.render(Paint::none(), true);
        assert!(!text.contains("is ready"), "{text}");
        assert!(
            text.contains(
                "be served\nshop has no ready instance\nremedy: run `dujiang app logs shop`"
            ),
            "{text}"
        );
    }

    #[test]
    fn summary_without_demonstration_has_projects_and_example_command() {
        let text = summary(&json!(null)).render(Paint::none(), true);

        assert!(text.contains(&format!("({})", seconds(12_500))), "{text}");
        assert!(
            text.contains("/shop/") && text.contains("Try it:\ncurl https://shop"),
            "{text}"
        );
        assert!(
            text.lines().last().unwrap().contains("`dujiang down`"),
            "{text}"
        );
    }
}
