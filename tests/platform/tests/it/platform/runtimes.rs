//! The conformance suite and the existing applications in `tests/platform/runtime`, on both runtimes, and the bank on Kubernetes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use dujiang_drill::Scenario;
use dujiang_harness::host_model::conformance::Suite;
use dujiang_platform::cluster::{Cluster, DATA_CENTERS, Networks, exclusive_lock};
use dujiang_types::scope::Scope;
use serde_json::json;

use super::alerts::{NEED_FEED, NEED_SERVICE, NEED_STORAGE, NEED_VOLUME, assert_fixtures_match};
use super::support::{cluster, dc, drill, tool, unit};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PYTHON: &str = "/usr/bin/python3";
/// The addresses that Pods of `scripts/kubernetes` can reach.
const PREFIX: &str = "10.77";
const PLATFORM_IMAGE: &str = "localhost/dujiang:test";
const PYTHON_IMAGE: &str = "localhost/python:test";
/// The environment variable that is set on the private host. Its value is the path of a file that proves that the test
/// ran there.
const ENV_ISOLATED: &str = "DUJIANG_TEST_ISOLATED";

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?} failed");
}

/// A command that runs a script in `tests/platform/runtime` against the platform.
fn python(cluster: &Cluster, script: &str) -> Command {
    let mut command = Command::new(PYTHON);
    command
        .arg("-B")
        .arg(Path::new(ROOT).join("tests/platform/runtime").join(script))
        .env("DUJIANG", cluster.binary("dujiang"))
        .env("DUJIANG_DATA", cluster.data())
        .env("DUJIANG_PREFIX", cluster.host(0).trim_end_matches(".11.1"));

    command
}

/// Runs a test class of the Python suite. With an `image`, its applications run on Kubernetes.
pub(super) fn run_suite(cluster: &Cluster, class: &str, image: Option<&str>) {
    run(python(cluster, "suite.py")
        .arg(class)
        .envs(image.map(|image| ("IMAGE", image))));
}

/// Starts a platform without the bank.
async fn empty_platform() -> Cluster {
    let cluster = Cluster::prepare().unwrap().without_applications().unwrap();
    cluster.up().await.unwrap();
    cluster
}

/// Installs the requirements of the Django example below `root`, as the build of an image does.
fn install_django_requirements(root: &Path) {
    let venv = tempfile::tempdir().unwrap();
    run(Command::new(PYTHON).args(["-m", "venv"]).arg(venv.path()));

    if root.exists() {
        fs::remove_dir_all(root).unwrap();
    }
    run(Command::new(venv.path().join("bin/pip"))
        .args([
            "--python",
            PYTHON,
            "install",
            "--quiet",
            "--ignore-installed",
            "--no-user",
            "--root",
        ])
        .arg(root)
        .arg("--requirement")
        .arg(Path::new(ROOT).join("examples/django/requirements.txt")));
}

/// Prepares a platform whose bank runs as Pods. When called outside the private host, runs the calling test again on a
/// private host with a Kubernetes cluster, and returns `None`. Only that second run gets the platform.
fn prepare_kubernetes_platform(test: &str) -> Option<Cluster> {
    let script = Path::new(ROOT).join("scripts/kubernetes");
    if env::var_os(ENV_ISOLATED).is_none() {
        let _lock = exclusive_lock().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut isolated = Command::new(script);
        isolated
            .arg("isolated")
            .arg(dir.path())
            .arg(env::current_exe().unwrap());
        run(isolated
            .env(ENV_ISOLATED, dir.path().join("started"))
            .args([
                "--ignored",
                "--nocapture",
                "--exact",
                &format!("platform::runtimes::{test}"),
            ]));
        assert!(
            dir.path().join("started").exists(),
            "the test did not run on the private host"
        );

        return None;
    }

    fs::write(env::var_os(ENV_ISOLATED).unwrap(), "").unwrap();
    let cluster = Cluster::prepare_in(Networks {
        prefix: PREFIX.to_owned(),
        launchers: Vec::new(),
        claim: None,
    })
    .unwrap();
    run(Command::new(&script)
        .args(["image", PLATFORM_IMAGE])
        .args(["dujiang", "dujiang-bank"].map(|name| cluster.binary(name))));
    run(Command::new(&script).args(["image", "--python", PYTHON_IMAGE]));

    let kubernetes =
        json!({"kubeconfig": env::var("KUBECONFIG").unwrap(), "sidecar_image": PLATFORM_IMAGE});
    for dc in DATA_CENTERS {
        cluster
            .edit_manifest("DataCenter", dc, json!({"kubernetes": kubernetes}))
            .unwrap();
    }
    cluster
        .edit_manifest("Application", "bank", json!({"image": PLATFORM_IMAGE}))
        .unwrap();

    Some(cluster)
}

/// Like [`prepare_kubernetes_platform`], and starts the platform.
async fn kubernetes_platform(test: &str) -> Option<Cluster> {
    let cluster = prepare_kubernetes_platform(test)?
        .with_fast_failover()
        .unwrap();
    cluster.up().await.unwrap();
    cluster.wait_healthy().await.unwrap();

    Some(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and r-nacos"]
async fn nacos_clients_get_the_answers_of_an_independent_server() {
    let cluster = empty_platform().await;
    run_suite(&cluster, "Nacos", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "engines: needs root, SeaweedFS and PyPI"]
async fn django_runs_unmodified() {
    let cluster = empty_platform().await;
    run(python(&cluster, "existing.py")
        .args(["django", "--phases"])
        .args(["deploy", "use", "redeploy", "moves", "loss"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, SeaweedFS and PyPI"]
async fn django_serves_through_failed_deployments_and_rollback() {
    let cluster = empty_platform().await;
    run(python(&cluster, "existing.py")
        .args(["django", "--phases"])
        .args(["deploy", "rollback", "failures", "restart"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, SeaweedFS and PyPI"]
async fn django_keeps_its_bucket_and_queue_through_a_rotation() {
    let cluster = empty_platform().await;
    run(python(&cluster, "existing.py").args(["django", "--phases", "deploy", "rotation"]));
    assert_fixtures_match(&cluster, NEED_STORAGE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and SeaweedFS"]
async fn gitea_keeps_every_acknowledged_push() {
    let cluster = empty_platform().await;
    run(python(&cluster, "stateful.py").args(["gitea", "deploy", "cut_off", "stall", "loss"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and SeaweedFS"]
async fn upload_without_fsync_survives_its_data_center() {
    let cluster = empty_platform().await;
    run(python(&cluster, "stateful.py").args(["inbox", "deploy", "loss"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and SeaweedFS"]
async fn files_return_without_their_region() {
    let cluster = empty_platform().await;
    run(&mut python(&cluster, "region_files.py"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and SeaweedFS"]
async fn gitea_is_redeployed_moved_and_restored() {
    let cluster = empty_platform().await;
    run(python(&cluster, "stateful.py")
        .args(["gitea", "deploy", "redeploy", "move", "freeze", "restore"]));
    assert_fixtures_match(&cluster, NEED_VOLUME).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and SeaweedFS"]
async fn shared_volume_is_visible_everywhere_and_restored() {
    let cluster = empty_platform().await;
    run(&mut python(&cluster, "shared_volume.py"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root"]
async fn durable_cache_keeps_every_acknowledged_write() {
    let cluster = empty_platform().await;
    run(&mut python(&cluster, "durable_cache.py"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root"]
async fn recovery_gate_stops_only_the_fragile_release() {
    let cluster = empty_platform().await;
    let phases = [
        "deploy", "sound", "cancel", "crash", "stateful", "fragile", "bypass",
    ];
    run(python(&cluster, "recovery_gate.py").args(phases));
}

/// Runs phases of `services.py` on a new service of an engine.
async fn run_service_phases(engine: &str, phases: &[&str]) -> Cluster {
    let cluster = empty_platform().await;
    run(python(&cluster, "services.py")
        .args([engine, "deploy"])
        .args(phases));

    cluster
}

#[test]
#[ignore = "full: needs root and the service engines"]
fn scripts_of_the_service_classes_work_on_their_engines() {
    run(Command::new("unshare")
        .args(["--mount", "--net", PYTHON])
        .arg(Path::new(ROOT).join("tests/platform/runtime/service_classes.py")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn mariadb_is_maintained_and_restored() {
    let cluster = run_service_phases(
        "mariadb",
        &["load", "mysql", "redeploy", "restore", "purge", "full"],
    )
    .await;

    let scope: Scope = "suite/runtime/dev".parse().unwrap();
    let hosts = Suite {
        operator: &cluster.control().unwrap(),
        unit: unit(1),
    };
    Box::pin(hosts.check_service(&scope.id_of("orders-db").parse().unwrap())).await;
    assert_fixtures_match(&cluster, NEED_SERVICE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn mariadb_is_restored_to_a_time() {
    run_service_phases("mariadb", &["rewind", "move", "rewind"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn mariadb_survives_faults() {
    run_service_phases(
        "mariadb",
        &["freeze", "partition", "stall", "loss", "overload"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn mariadb_returns_after_outages() {
    run_service_phases("mariadb", &["outage", "damage", "region"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn redis_is_maintained_and_survives_faults() {
    let phases = [
        "parameters",
        "redeploy",
        "move",
        "loss",
        "continuing_region",
        "restore",
        "purge",
    ];
    run_service_phases("redis", &phases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn kafka_is_maintained() {
    run_service_phases("kafka", &["redeploy", "restore", "move", "full"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn kafka_survives_faults() {
    run_service_phases("kafka", &["freeze", "partition", "stall", "loss"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and the service engines"]
async fn kafka_returns_after_outages() {
    run_service_phases("kafka", &["outage", "damage", "region"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and PostgreSQL 18"]
async fn change_feed_continues_or_stops() {
    let cluster = Cluster::prepare().unwrap().without_applications().unwrap();
    let mut up = cluster.command(&["up", "--detach", "-f", cluster.manifest().to_str().unwrap()]);
    let pgbackrest = tool("pgbackrest/usr").join("pgbackrest");
    up.env("DUJIANG_PG_PATH", tool("postgresql-18.6"))
        .env("DUJIANG_PGBACKREST", pgbackrest);
    assert!(up.status().await.unwrap().success());

    run(python(&cluster, "change_feed.py").args(["deploy", "access", "moves"]));
    assert_fixtures_match(&cluster, NEED_FEED).await;
    run(python(&cluster, "change_feed.py").args(["failover", "upgrade", "restore", "split"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and Gradle"]
async fn gradle_and_the_maven_wrapper_build() {
    let cluster = empty_platform().await;
    run(&mut python(&cluster, "java_builds.py"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, skopeo, umoci, nginx and the service engines"]
async fn compose_file_with_images_runs() {
    let cluster = empty_platform().await;
    run(&mut python(&cluster, "compose.py"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, a JDK, skopeo, umoci and the service engines"]
async fn sessions_reach_instances_and_services() {
    let cluster = empty_platform().await;
    run(&mut python(&cluster, "sessions.py"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and the service engines"]
async fn spring_cloud_serves_through_restarts() {
    let cluster = empty_platform().await;
    run(python(&cluster, "spring_cloud.py").args(["--small", "deploy", "restart"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and the service engines"]
async fn spring_cloud_serves_through_changes() {
    let cluster = empty_platform().await;
    run(python(&cluster, "spring_cloud.py").args(["deploy", "configuration", "redeploy", "moves"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and the service engines"]
async fn spring_cloud_survives_data_center_loss() {
    let cluster = empty_platform().await;
    run(python(&cluster, "spring_cloud.py").args(["deploy", "loss"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and the service engines"]
async fn spring_cloud_passes_its_recovery_drill() {
    let cluster = empty_platform().await;
    run(python(&cluster, "spring_cloud.py").args(["deploy", "drill"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Maven and the service engines"]
async fn spring_cloud_calls_are_traced_and_governed() {
    let cluster = empty_platform().await;
    run(python(&cluster, "spring_cloud.py").args([
        "--small",
        "deploy",
        "failed_build",
        "trace",
        "policies",
        "secrets",
        "cohort",
    ]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and PyPI"]
async fn synapse_never_runs_twice() {
    let cluster = empty_platform().await;
    run(python(&cluster, "stateful.py").arg("synapse").args([
        "deploy", "redeploy", "move", "freeze", "cut_off", "stall", "loss",
    ]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, PyPI and npm"]
async fn other_stacks_run_unmodified() {
    let cluster = empty_platform().await;
    run(python(&cluster, "existing.py").args(["express", "spring", "kinto", "ihatemoney"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root, Kubernetes, SeaweedFS and PyPI"]
async fn django_image_runs_as_pods() {
    // The private host cannot reach PyPI.
    let packages = Path::new(env!("CARGO_TARGET_TMPDIR")).join("django-packages");
    if env::var_os(ENV_ISOLATED).is_none() {
        install_django_requirements(&packages);
    }
    let Some(cluster) = prepare_kubernetes_platform("django_image_runs_as_pods") else {
        return;
    };

    // A tenant signs in at the console, which has no default address outside loopback.
    let cluster = cluster.without_applications().unwrap();
    cluster
        .edit_settings(json!({"console": {"listen": "127.0.0.1:7080"}}))
        .unwrap();
    cluster.up().await.unwrap();

    run(python(&cluster, "existing.py")
        .arg("django")
        .env("IMAGE", "localhost/archive")
        .env("IMAGE_PACKAGES", packages));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn processes_fulfill_the_contract() {
    run_suite(&cluster().await, "Contract", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn processes_survive_failures() {
    run_suite(&super::support::fast_cluster().await, "Failures", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root"]
async fn database_endpoint_behaves_as_postgresql() {
    run_suite(&empty_platform().await, "Postgres", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn database_endpoint_reads_standbys() {
    run_suite(&empty_platform().await, "Standbys", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn rollouts_and_standards_avoid_known_pitfalls() {
    let cluster = cluster().await;
    for class in ["Rollouts", "Forge", "Standards"] {
        run_suite(&cluster, class, None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "engines: needs DUJIANG_CARDDEMO"]
async fn carddemo_reconciles_and_replays() {
    run_suite(&cluster().await, "CardDemo", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn waves_lose_no_payment_under_faults() {
    run_suite(&cluster().await, "Waves", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "engines: needs root and Kubernetes"]
async fn bank_runs_as_pods() {
    // `up` fails unless its smoke test completes a payment.
    let Some(cluster) = kubernetes_platform("bank_runs_as_pods").await else {
        return;
    };

    let status = cluster.wait_healthy().await.unwrap();
    assert!(
        status.agents[&dc(0)].instances["bank-0"]
            .note
            .starts_with("Pod ")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and Kubernetes"]
async fn bank_on_kubernetes_survives_data_center_loss() {
    let Some(cluster) = kubernetes_platform("bank_on_kubernetes_survives_data_center_loss").await
    else {
        return;
    };
    drill(
        &cluster,
        Scenario::DcLoss(dc(0)),
        11,
        Duration::from_secs(2),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and Kubernetes"]
async fn pods_fulfill_the_contract() {
    let Some(cluster) = kubernetes_platform("pods_fulfill_the_contract").await else {
        return;
    };
    run_suite(&cluster, "Contract", Some(PYTHON_IMAGE));
    run_suite(&cluster, "Standbys", Some(PYTHON_IMAGE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and Kubernetes"]
async fn pods_survive_failures() {
    let Some(cluster) = kubernetes_platform("pods_survive_failures").await else {
        return;
    };
    run_suite(&cluster, "Failures", Some(PYTHON_IMAGE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: whole-platform scenario"]
async fn workers_and_commands_run_as_processes() {
    run_suite(&empty_platform().await, "Processes", None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and Kubernetes"]
async fn workers_and_commands_run_as_pods() {
    if let Some(cluster) = kubernetes_platform("workers_and_commands_run_as_pods").await {
        run_suite(&cluster, "Processes", Some(PYTHON_IMAGE));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root"]
async fn singletons_and_members_run_as_processes() {
    let cluster = empty_platform().await;
    run(python(&cluster, "suite.py").args(["Singletons", "Members"]));
}

/// Runs a test class of the Python suite on Kubernetes, with the launcher in the sidecar's image.
async fn run_suite_with_launcher(test: &str, class: &str) {
    let Some(cluster) = prepare_kubernetes_platform(test) else {
        return;
    };

    let script = Path::new(ROOT).join("scripts/kubernetes");
    run(Command::new(&script)
        .args(["image", PLATFORM_IMAGE])
        .args(["dujiang", "dujiang-launcher"].map(|name| cluster.binary(name))));
    run(Command::new(&script).args(["image", "--python", PYTHON_IMAGE, "/usr/bin/etcd"]));

    let cluster = cluster.without_applications().unwrap();
    cluster.up().await.unwrap();
    run_suite(&cluster, class, Some(PYTHON_IMAGE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and Kubernetes"]
async fn singletons_run_as_pods() {
    run_suite_with_launcher("singletons_run_as_pods", "Singletons").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full: needs root and Kubernetes"]
async fn members_run_as_pods() {
    run_suite_with_launcher("members_run_as_pods", "Members").await;
}
