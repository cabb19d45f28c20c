//! `dujiang up --demo PROGRAM`: runs a program that fills the platform with made-up data and traffic.
//!
//! The platform knows no application, so the program does all the work. It exchanges JSON lines with `up`, as described
//! in `docs/applications/hooks.md`. This module decides whether the program may write sample data, and has the program clean
//! up after the demonstration is turned off.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_hooks::Hook;
use dujiang_install::Reporter as _;
use dujiang_install::supervisor::Supervisor;
use dujiang_local::DataDir;
use dujiang_types::{AppId, Failure};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::report::{Output, Summary, Welcome};

/// The name of the file in the data directory whose [`Record`] says that a demonstration has run there.
const RECORD_FILE: &str = "demonstration.json";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two checks that the demonstration's program still runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The record that a demonstration, a program that fills the platform with made-up data, has run in this data
/// directory. It is kept until a start without the demonstration has had the program delete its resources.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    program: PathBuf,
    /// Whether the demonstration's program may write sample data. True if every start of this platform was a
    /// demonstration, so that the platform holds no data that anybody relies on.
    may_seed: bool,
}

/// The response of a demonstration's program to the request `prepare`, which `up` sends before it starts the platform.
/// The program either declines to run, or says which arguments the applications need.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Preparation {
    /// Why the demonstration's program does not run on this platform; `None` if the program agrees to run.
    declined: Option<String>,
    /// The command-line arguments with which each application runs during the demonstration, in place of the manifest's
    /// arguments.
    arguments: BTreeMap<AppId, Vec<String>>,
}

/// The running program of a demonstration. Dropping it kills the program.
pub(super) struct Demonstration {
    hook: Hook,
    program: PathBuf,
    /// The request `start`, which a restarted program receives again; `None` until the program has started once.
    start_request: Option<Value>,
}

impl Demonstration {
    /// Starts `program` before the platform, and marks the platform as a demonstration. Returns `None` if there is no
    /// program, or if the program declines. Fails in production.
    pub(super) async fn prepare(
        supervisor: &mut Supervisor,
        program: Option<&Path>,
        output: &Output,
    ) -> Result<Option<Self>, Failure> {
        let record: Option<Record> = supervisor.data.read(RECORD_FILE)?;
        if let Some(program) = program {
            let may_seed =
                supervisor.is_new() || record.as_ref().is_some_and(|record| record.may_seed);
            if let Some(demonstration) = Self::offer(supervisor, program, may_seed, output).await? {
                return Ok(Some(demonstration));
            }
        }

        // From this start on, the platform may receive real data.
        if let Some(record) = record {
            supervisor.data.write(
                RECORD_FILE,
                &Record {
                    may_seed: false,
                    ..record
                },
            )?;
        }
        Ok(None)
    }

    async fn offer(
        supervisor: &mut Supervisor,
        program: &Path,
        may_seed: bool,
        output: &Output,
    ) -> Result<Option<Self>, Failure> {
        if supervisor.manifest().settings.production {
            return Err(Failure::rejected(
                "a demonstration is not allowed with `production: true`",
            )
            .hint("start without --demo, or with `make up DEMO=0`"));
        }

        let program = std::path::absolute(program).map_err(Failure::file("run", program))?;
        let mut hook = launch(&program)?;
        let applications = supervisor.manifest().applications.iter();
        let arguments: BTreeMap<_, _> = applications.map(|(id, spec)| (id, &spec.args)).collect();
        let request = json!({
            "request": "prepare",
            "data": supervisor.data.path(),
            "may_seed": may_seed,
            "arguments": arguments,
        });

        let preparation: Preparation = hook.call(&request).await?;
        if let Some(reason) = preparation.declined {
            output.note(&format!("starting without the demonstration: {reason}"));
            return Ok(None);
        }

        let record = Record { program, may_seed };
        supervisor.data.write(RECORD_FILE, &record)?;
        supervisor.mark_demonstration(&preparation.arguments);
        Ok(Some(Self {
            hook,
            program: record.program,
            start_request: None,
        }))
    }

    /// Tells the demonstration's program that the platform serves, and where its gateways are. The program works in the
    /// background, and responds at once with the sites and next steps to show in the summary of `up`.
    pub(super) async fn start(&mut self, summary: &Summary) -> Result<Welcome, Failure> {
        let request = json!({
            "request": "start",
            "cli": cli()?,
            "data": summary.data,
            "gateways": summary.gateways,
            "dmz_gateways": summary.dmz_gateways,
        });
        let welcome = self.hook.call(&request).await?;
        self.start_request = Some(request);
        Ok(welcome)
    }

    /// Restarts the demonstration's program if it has ended or does not respond, and returns whether it was restarted.
    async fn restart_if_dead(&mut self) -> Result<bool, Failure> {
        let Some(start_request) = &self.start_request else {
            return Ok(false);
        };
        let ping = json!({"request": "ping"});
        let Err(failure) = self.hook.call::<IgnoredAny>(&ping).await else {
            return Ok(false);
        };

        tracing::warn!(%failure, "the demonstration has stopped");
        self.hook = launch(&self.program)?;
        self.hook.call::<IgnoredAny>(start_request).await?;
        Ok(true)
    }
}

/// Restarts the demonstration's program, if any, whenever it stops, and reports each restart.
pub(super) async fn keep_running(demonstration: Option<Demonstration>, output: &Output) -> ! {
    let Some(mut demonstration) = demonstration else {
        std::future::pending::<!>().await;
    };

    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let note = match demonstration.restart_if_dead().await {
            Ok(false) => continue,
            Ok(true) => "the demonstration had stopped, and was restarted".to_owned(),
            Err(failure) => format!("cannot restart the demonstration: {failure}"),
        };
        tracing::warn!(%note, "tried to restart the demonstration");
        output.note(&note);
    }
}

/// Has the program of an earlier demonstration, if any, delete the resources that it has created. After a failure, the
/// next start tries again.
pub(super) async fn remove(data: &DataDir) -> Result<(), Failure> {
    let Some(record) = data.read::<Record>(RECORD_FILE)? else {
        return Ok(());
    };

    let request = json!({"request": "remove", "cli": cli()?, "data": data.path()});
    launch(&record.program)?
        .call::<IgnoredAny>(&request)
        .await?;
    data.remove(RECORD_FILE)
}

/// The program of the demonstration that the last start in `data` has run, if any.
pub(super) fn last_program(data: &DataDir) -> Result<Option<PathBuf>, Failure> {
    Ok(data
        .read::<Record>(RECORD_FILE)?
        .map(|record| record.program))
}

fn launch(program: &Path) -> Result<Hook, Failure> {
    Hook::start_program("demonstration", program, RESPONSE_TIMEOUT)
}

fn cli() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::because("cannot locate dujiang", &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_dead_program_is_restarted() {
        // `true` ends at once, and `cat` answers every request with the request itself.
        let mut demonstration = Demonstration {
            hook: launch(Path::new("true")).unwrap(),
            program: "cat".into(),
            start_request: Some(json!({"request": "start"})),
        };

        assert!(demonstration.restart_if_dead().await.unwrap());
        assert!(!demonstration.restart_if_dead().await.unwrap());
    }
}
