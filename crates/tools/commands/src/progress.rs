//! Progress spinner and confirmation prompt, both on standard error.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_service::{lock, text_file};
use dujiang_types::{Failure, text};
use indicatif::{ProgressBar, ProgressStyle};

use crate::terminal;

const TICK_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum time before and between progress lines when standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

/// Shows on standard error what a long command is doing: as a spinner on a terminal, and otherwise as occasional log
/// lines. Dropping it removes the spinner.
#[derive(Debug)]
pub struct Progress {
    started: Instant,
    spinner: RefCell<Option<ProgressBar>>,
    last_logged: RefCell<(Instant, String)>,
}

impl Progress {
    /// Creates a progress indicator, and starts measuring the elapsed time. Nothing is shown before the first update.
    #[expect(clippy::new_without_default, reason = "it reads the clock")]
    pub fn new() -> Self {
        let started = Instant::now();
        Self {
            started,
            spinner: RefCell::default(),
            last_logged: RefCell::new((started, String::new())),
        }
    }

    /// Shows `message` as what the command is doing now. On a terminal, it replaces the spinner's text. Elsewhere it is
    /// printed as a line, but only if it has changed and a few seconds have passed.
    pub fn update(&self, message: impl Display) {
        let message = terminal::escape(&crate::names::replace_ids(&message.to_string()));
        let mut last = self.last_logged.borrow_mut();
        if io::stderr().is_terminal() {
            let mut spinner = self.spinner.borrow_mut();
            let spinner = spinner.get_or_insert_with(|| {
                let style = ProgressStyle::with_template("{spinner} [{elapsed}] {wide_msg}")
                    .expect("valid template");
                let spinner = ProgressBar::new_spinner()
                    .with_style(style)
                    .with_elapsed(self.started.elapsed());
                spinner.enable_steady_tick(TICK_INTERVAL);
                spinner
            });
            spinner.set_message(message);
        } else if last.0.elapsed() >= LOG_INTERVAL && last.1 != message {
            let _ = writeln!(
                io::stderr(),
                "{message} ({} s)",
                self.started.elapsed().as_secs()
            );
            *last = (Instant::now(), message);
        }
    }

    /// Removes the spinner until the next update, so that other output can be printed.
    pub fn clear(&self) {
        self.spinner.take().inspect(ProgressBar::finish_and_clear);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// Asks the user for input: prints `label` on standard error, and returns one line of standard input without its
/// surrounding whitespace. The answer is empty at the end of the input.
pub fn prompt(label: &str) -> Result<String, Failure> {
    /// The answers that a pipe or a file has yet to give. Its encoding is known only from the whole text.
    static PIPED: Mutex<Option<VecDeque<String>>> = Mutex::new(None);

    let _ = write!(io::stderr(), "{label}");
    let failed = |error: io::Error| Failure::because("cannot read the input", &error);
    if io::stdin().is_terminal() {
        let mut bytes = Vec::new();
        let mut input = io::stdin().lock().take(ANSWER_BYTES_MAX);
        let line = input
            .read_until(b'\n', &mut bytes)
            .and_then(|_| text::decode(&bytes).map_err(io::Error::other))
            .map_err(failed)?;
        return Ok(line.trim().to_owned());
    }

    let mut piped = lock(&PIPED);
    if piped.is_none() {
        let text = text_file::read_up_to(io::stdin(), 1).map_err(failed)?;
        *piped = Some(text.lines().map(|line| line.trim().to_owned()).collect());
    }
    Ok(piped
        .as_mut()
        .and_then(VecDeque::pop_front)
        .unwrap_or_default())
}

/// Asks the user to confirm an action by typing `yes`. Fails on any other answer, and if standard input is not a
/// terminal.
pub fn confirm(question: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(
            Failure::rejected("confirmation requires a terminal").hint("pass --yes to skip it")
        );
    }

    let confirmed = prompt(&format!("{question} Type yes: "))? == "yes";
    confirmed
        .then_some(())
        .ok_or_else(|| Failure::rejected("not confirmed; nothing was changed"))
}
