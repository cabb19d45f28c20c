//! Logging setup: text on a terminal, otherwise JSON lines for the log store. The default level is `info`.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Mutex};
use std::{panic, process, thread};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use crate::lease_thread;
use crate::process::LimitedLog;

/// The name of the environment variable that selects which log events are written, such as `debug`. The default is
/// `info`.
pub const ENV_FILTER: &str = "DUJIANG_LOG";
/// How many log lines of the lease thread can wait for the disk. Further lines are dropped.
const QUEUED_LINES_MAX: usize = 4_096;

static QUEUE: LazyLock<SyncSender<Vec<u8>>> = LazyLock::new(|| {
    let (sender, lines) = sync_channel::<Vec<u8>>(QUEUED_LINES_MAX);
    thread::spawn(move || {
        for line in lines {
            let _ = io::stderr().write_all(&line);
        }
    });
    sender
});

/// Standard error, which is usually a file. It never blocks the lease thread, even on a stalled disk.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if lease_thread::is_current() {
            let _ = QUEUE.try_send(line.to_vec());
        } else {
            io::stderr().write_all(line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sets up the process's logging to standard error. The environment variable `DUJIANG_LOG` selects which messages are
/// logged.
pub fn to_stderr() {
    init(
        filter(ENV_FILTER),
        BoxMakeWriter::new(|| Stderr),
        io::stderr().is_terminal(),
    );
}

/// Sets up logging to standard error like [`to_stderr`], but drops lines beyond 4 MiB in ten seconds. For a process in
/// which a tenant can cause log messages.
pub fn to_limited_stderr() {
    init(
        filter(ENV_FILTER),
        BoxMakeWriter::new(Mutex::new(LimitedLog::new(io::stderr()))),
        io::stderr().is_terminal(),
    );
}

/// Logs to standard error, filtered by an environment variable plus a fixed directive such as `span=debug`.
pub fn to_stderr_with(variable: &str, directive: &str) {
    let filter = filter(variable).add_directive(directive.parse().expect("valid filter directive"));
    init(
        filter,
        BoxMakeWriter::new(|| Stderr),
        io::stderr().is_terminal(),
    );
}

/// Logs events and panics to a file, filtered by `DUJIANG_LOG`.
pub fn to_file(file: File) {
    init(
        filter(ENV_FILTER),
        BoxMakeWriter::new(Arc::new(file)),
        false,
    );
    panic::set_hook(Box::new(|panic| tracing::error!(%panic, "panic")));
}

/// Aborts the process on any panic outside [`crate::isolated`]. A dead task would go unnoticed, whereas a dead process is restarted.
pub fn abort_on_panic() {
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        report(panic);
        if thread::current().name() != Some(crate::isolation::THREAD_NAME) {
            process::abort();
        }
    }));
}

fn filter(variable: &str) -> EnvFilter {
    EnvFilter::try_from_env(variable).unwrap_or_else(|_| EnvFilter::new("info"))
}

fn init(filter: EnvFilter, writer: BoxMakeWriter, terminal: bool) {
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(terminal);

    // Write errors would be printed to standard error, which is the same file. On a full disk that panics.
    let log = log.log_internal_errors(false);

    // Fails only if logging is already initialized.
    let _ = if terminal {
        log.try_init()
    } else {
        log.json()
            .flatten_event(true)
            .with_span_list(false)
            .try_init()
    };
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;
    use std::{env, thread};

    use nix::sys::signal::Signal;

    #[test]
    fn panic_aborts_process() {
        const ENV_CHILD: &str = "DUJIANG_TEST_PANICS";
        if env::var_os(ENV_CHILD).is_some() {
            super::abort_on_panic();
            let result = thread::spawn(|| panic!("injected panic")).join();
            unreachable!("the process survived: {result:?}");
        }

        let args = [
            "logging::tests::panic_aborts_process",
            "--exact",
            "--nocapture",
        ];
        let output = Command::new(env::current_exe().unwrap())
            .args(args)
            .env(ENV_CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(
            output.status.signal(),
            Some(Signal::SIGABRT as i32),
            "{output:?}"
        );
        assert!(
            String::from_utf8_lossy(&output.stderr).contains("injected panic"),
            "{output:?}"
        );
    }
}
