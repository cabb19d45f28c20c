//! The supervisor's drill runner: starts a subprocess for each drill requested through the API, and rolls back orphaned drills.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::operation::drill::Drill;
use dujiang_api::operation::{Operation, OperationState};
use dujiang_api::resource::{Deleted, ResourceList};
use dujiang_client::{Client, Event};
use dujiang_local::processes::ENV_DATA;
use dujiang_service::lock;
use tokio::process::Command;

use crate::lock::DrillLock;
use crate::operation::INTERRUPTED;
use crate::workflow::roll_back;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The states of the pending and running drills that the supervisor is responsible for, by the names of their
/// operations.
type Queue = BTreeMap<String, OperationState>;

/// Watches for drills that are requested through the API, as from the console, and runs them one at a time in a
/// subprocess, on the local platform in `data`. Also rolls back drills whose process was interrupted. Never returns.
pub async fn run_requested(client: &Client, data: &Path) -> ! {
    let queue = Mutex::new(Queue::new());
    let watch = client.watch_forever("/v1/watch?kinds=operations", |event| {
        std::future::ready(apply(&mut lock(&queue), &event))
    });
    tokio::join!(watch, process(client, data, &queue)).1
}

fn apply(queue: &mut Queue, event: &Event) -> Result<(), dujiang_client::Error> {
    let mut operations: Vec<Operation> = Vec::new();
    match event.name.as_str() {
        "snapshot" => {
            queue.clear();
            let documents = event.json::<ResourceList>()?.items;
            operations.extend(
                documents
                    .into_iter()
                    .filter_map(|document| document.typed().ok()),
            );
        }
        "put" => operations.extend(event.json::<Operation>().ok()),
        "delete" => drop(queue.remove(&event.json::<Deleted>()?.name)),
        _ => {}
    }

    let drills = operations.into_iter().filter(|operation| {
        operation
            .spec
            .parse::<Drill>()
            .is_some_and(|drill| !drill.attended)
    });
    queue.extend(drills.map(|operation| (operation.metadata.name, operation.status.state)));
    queue.retain(|_, state| matches!(state, OperationState::Pending | OperationState::Running));

    Ok(())
}

async fn process(client: &Client, data: &Path, queue: &Mutex<Queue>) -> ! {
    let mut last_started = String::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some((name, state)) = lock(queue).clone().pop_first() else {
            continue;
        };

        // A drill started on the command line holds the lock.
        let Ok(drill_lock) = DrillLock::acquire(data) else {
            continue;
        };

        if state == OperationState::Pending && name != last_started {
            drop(drill_lock);
            tracing::info!(operation = name, "starting a drill");
            if let Err(error) = run_subprocess(data, &name).await {
                tracing::warn!(operation = name, %error, "cannot start a drill");
            }
            last_started = name;
        } else if let Err(failure) = roll_back(client, data, &name, INTERRUPTED).await {
            tracing::warn!(
                operation = name,
                error = failure.message(),
                "cannot roll back an interrupted drill"
            );
        }
    }
}

async fn run_subprocess(data: &Path, name: &str) -> io::Result<()> {
    let log = File::create(data.join("log/drill.log"))?;
    let mut command = Command::new(std::env::current_exe()?);

    // The drill must not inherit the endpoint or certificate of the user who started the platform.
    command
        .args(["drill", "execute", name])
        .env(ENV_DATA, data)
        .env_remove("DUJIANG_CONTROL")
        .env_remove("DUJIANG_IDENTITY");
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true)
        .status()
        .await
        .map(drop)
}
