//! Runs a real sidecar. The test itself listens on the program's port.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitStatus;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::process::ProcessType;
use dujiang_sidecar::{Launch, Options};
use dujiang_types::AppId;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_local};

use super::{Fixture, authority};

/// Publishes its bindings, and waits.
const PROGRAM: &str = "printenv SERVICE_SHOP_URL SERVICE_SHOP_ADDRESS SERVICE_SHOP_AUTHORITY > new; mv new variables; exec sleep 600";

pub(crate) struct Sidecar {
    pub(crate) program_port: u16,
    /// Shuts the sidecar down gracefully. Dropping the sender leaves the sidecar running.
    pub(crate) stop: oneshot::Sender<()>,
    pub(crate) task: JoinHandle<io::Result<Option<ExitStatus>>>,
}

/// Starts the sidecar of the application `name` on the current `LocalSet`, with its files in `root/name`.
pub(crate) async fn start_sidecar(
    fixture: &Fixture,
    name: &str,
    listen: Option<SocketAddr>,
    root: &Path,
) -> Sidecar {
    let gateway = fixture.gateway().addresses();
    let dir = root.join(name);
    let bindings = dir.join("bindings.json");
    let content = json!({"key": name, "passwords": {}, "jobs": [], "gateway": gateway.admin, "mesh": gateway.mesh});
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(&bindings, content.to_string()).unwrap();

    let options = Options {
        listen,
        identity: authority().identity(&format!("dc/a/application/{name}")),
        bindings,
        template: InstanceTemplate {
            command: "/bin/sh".to_owned(),
            args: vec!["-c".to_owned(), PROGRAM.to_owned()],
            services: vec![AppId::new("shop").unwrap()],
            ..InstanceTemplate::default()
        },
        process_type: ProcessType::Web,
        member_volume: None,
        singleton: None,
        launch: Some(Launch {
            workdir: dir.clone(),
            settings: dir,
            sandbox: None,
        }),
    };

    let (started, port) = oneshot::channel();
    let (stop, stopped) = oneshot::channel();
    let task = spawn_local(dujiang_sidecar::run(
        options,
        Box::new(move |port| started.send(port).unwrap()),
        Box::pin(async {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        }),
    ));
    Sidecar {
        program_port: port.await.unwrap(),
        stop,
        task,
    }
}
