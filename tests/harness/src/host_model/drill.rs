//! The fake host's part in a recovery drill: the outage, and commands that behave as their scripts are named.

use std::time::Duration;

use dujiang_api::operation::command::{CommandOutput, CommandRequest};
use dujiang_client::tasks::TaskHandle;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::world::World;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Reports the processes `killed` until the outage is withdrawn.
pub(super) async fn run_outage(killed: Vec<String>, task: &TaskHandle) -> Value {
    task.set_progress(json!(killed));
    while task.is_assigned() {
        sleep(POLL_INTERVAL).await;
    }

    Value::Null
}

/// The word that starts with `fake-` in a command's arguments, if there is one.
pub(super) fn script_of(request: &CommandRequest) -> Option<&str> {
    let mut words = request
        .template
        .args
        .iter()
        .flat_map(|argument| argument.split_whitespace());
    words.find(|word| word.starts_with("fake-"))
}

/// Runs a script. `fake-load` acknowledges ten writes at once, and ten more in each second of the hosts' clock.
/// `fake-stalled-load` acknowledges only the first ten writes. Any other script fails.
pub(super) async fn run_script(script: &str, world: &World, task: &TaskHandle) -> Value {
    let started = world.state().now();
    let mut output = CommandOutput::default();
    let mut writes = 0;

    while script.ends_with("load") && task.is_assigned() {
        let seconds = match script {
            "fake-load" => world.state().now().duration_since(started).as_secs(),
            _ => 0,
        };
        while writes < 10 * (seconds + 1) {
            writes += 1;
            output.push(&format!("ack {writes}\n"));
        }

        task.set_progress(json!(output));
        sleep(POLL_INTERVAL).await;
    }

    output.exit_code = Some(1);
    json!(output)
}
