//! `dujiang mainframe load|reconcile|parallel-run|discard`: work with extracts in local directories.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_client::Client;
use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Format};
use dujiang_commands::scopes;
use dujiang_commands::table::Table;
use dujiang_csv::Form;
use dujiang_hooks::environment::{Environment, Secret};
use dujiang_iaas::kinds::ExternalSystemSpec;
use dujiang_migration::{
    Endpoints, Error, Extract, Mapping, ReplayReport, Scope, Target, load, reconcile, replay,
};
use dujiang_types::Failure;
use dujiang_types::auth::AppToken;
use dujiang_types::import::ImportState;
use dujiang_waves::WaveSpec;
use jiff::Timestamp;
use serde_json::json;

use super::report::{self, FindingsFile};

/// The timeout of a request to the application's import API. It is longer than a gateway holds a request during a move
/// or failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);
const DRAIN_POLL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Load an extract or a delta into an import; repeat it to resume. Exits with 1 on a rejected record or an unexplained break
    #[command(
        after_help = "Example:\n  dujiang mainframe load trial --application bank --mapping mapping.yaml extract/ --dry-run"
    )]
    Load {
        #[command(flatten)]
        job: Job,
        /// Only report the quality of the data, without loading it
        #[arg(long)]
        dry_run: bool,
    },
    /// Compare an extract with an import, and write a signed report and a CSV of breaks; exits with 1 on an unexplained break
    #[command(
        after_help = "Example:\n  dujiang mainframe reconcile trial --application bank --mapping mapping.yaml extract/"
    )]
    Reconcile(Job),
    /// Replay a day's transactions on a rehearsal platform, and compare outcomes and closing records; exits with 1 on a difference
    #[command(
        after_help = "Example:\n  dujiang mainframe parallel-run trial --application bank --mapping mapping.yaml 2026-06-10/"
    )]
    ParallelRun(Job),
    /// Abandon an import that is not live, or a rehearsal: empty and close its accounts
    #[command(after_help = "Example:\n  dujiang mainframe discard trial --application bank")]
    Discard {
        #[command(flatten)]
        import: Import,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Import {
    /// The import's name
    name: String,
    /// The application that receives the imported records
    #[arg(long)]
    application: String,
    /// An access token for the import API; required if the platform does not issue tokens
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Job {
    #[command(flatten)]
    import: Import,
    /// The directory with the datasets
    extract: PathBuf,
    /// The mapping file, which says how the datasets become the application's records
    #[arg(long, value_name = "FILE")]
    mapping: PathBuf,
    /// Treat the datasets as a delta, which has only the changed records
    #[arg(long)]
    delta: bool,
    /// The extract's position in the legacy system's log; an import rejects one older than its last
    #[arg(long, default_value_t = 0)]
    position: u64,
    /// The directory for rejects, breaks and reports
    #[arg(long, value_name = "DIR", default_value = "report")]
    out: PathBuf,
    /// Write the CSV files for a program: without a byte order mark, and without the tabs that protect text in a spreadsheet
    #[arg(long)]
    raw_csv: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

fn failed(error: Error) -> Failure {
    Failure::failed(error)
}

impl Import {
    async fn connect(&self, client: &Client, data: &Path) -> Result<Target, Failure> {
        let name = &self.application;
        let application = client
            .resources::<ApplicationSpec>()
            .get(&self.application)
            .await?;
        let access = application.spec.hooks.and_then(|hooks| hooks.import);
        let access = access.ok_or_else(|| {
            Failure::failed(format!("{name} has no import API")).hint("declare spec.hooks.import")
        })?;

        let token = if let Some(file) = &self.token_file {
            dujiang_pki::read_token_file(file).map_err(Failure::file("read", file))?
        } else {
            let issued = client
                .post::<AppToken>(
                    &format!("/v1/applications/{name}/tokens"),
                    &access.token.request("dujiang-migration"),
                )
                .await;
            issued
                .map_err(|error| Failure::from(error).hint("pass --token-file"))?
                .access_token
        };

        let mut environment =
            Environment::fetch(&client.unscoped(), data, Some(application.metadata.id())).await?;
        environment.credentials.token = Some(Secret(token.clone()));

        let http = environment
            .credentials
            .http_client()?
            .timeout(REQUEST_TIMEOUT)
            .build()
            .map_err(|error| Failure::because("cannot create an HTTP client", &error))?;
        let gateways = Endpoints::new(
            http,
            environment
                .gateways
                .iter()
                .map(|gateway| gateway.url.clone())
                .collect(),
            Some(token),
        );

        Target::new(
            gateways,
            environment
                .units
                .values()
                .map(|unit| unit.slots.clone())
                .collect(),
            &self.name,
        )
        .map_err(failed)
    }

    /// Fails unless this is a rehearsal platform: `--token-file` must be absent, and the application must have no
    /// legacy backend. Only a platform outside production issues its own tokens, and without a legacy backend no
    /// request can reach the legacy system. `reason` begins the error message.
    async fn require_rehearsal(&self, client: &Client, reason: &str) -> Result<(), Failure> {
        let id = scopes::id_of(client.scope(), &self.application)?;
        let is_legacy = |spec: &ExternalSystemSpec| {
            spec.backend
                .iter()
                .flat_map(|backend| &backend.legacy_of)
                .any(|application| application.as_str() == id)
        };
        let systems = client.resources::<ExternalSystemSpec>().list(None).await?;

        if self.token_file.is_some() || systems.iter().any(|system| is_legacy(&system.spec)) {
            return Err(Failure::failed(format!("{reason}, so this needs a rehearsal platform")).hint(
                "use a platform that issues its own tokens, and where the application has no legacy backend",
            ));
        }

        Ok(())
    }

    async fn discard(&self, client: &Client, data: &Path) -> Result<ImportState, Failure> {
        use ImportState::{Discarded, Draining, Held, Live, Loading, Returned, Sealed};
        self.require_own(client).await?;

        let target = self.connect(client, data).await?;
        let progress = dujiang_commands::progress::Progress::new();
        let units = target.partial_status().await.map_err(failed)?;
        let is_rehearsed = units
            .iter()
            .any(|unit| !matches!(unit.state, Loading | Held | Discarded));
        if is_rehearsed {
            self.require_rehearsal(client, "the import is live").await?;
        }

        progress.update("closing the accounts");
        for (from, to) in [(Live, Draining), (Draining, Sealed)] {
            let is_reached =
                async || Ok(target.status().await?.iter().any(|unit| unit.state == from));
            if is_rehearsed && is_reached().await.map_err(failed)? {
                target.set_state(to).await.map_err(failed)?;
                while target
                    .status()
                    .await
                    .map_err(failed)?
                    .iter()
                    .any(|unit| unit.pending > 0)
                {
                    tokio::time::sleep(DRAIN_POLL).await;
                }
            }
        }

        let state = if is_rehearsed { Returned } else { Discarded };
        target.set_state(state).await.map_err(failed)?;
        target.unload().await.map_err(failed)?;
        progress.clear();
        Ok(state)
    }

    /// Fails if the import belongs to a migration wave. Only the wave's workflow may change such an import.
    async fn require_own(&self, client: &Client) -> Result<(), Failure> {
        if self.name.starts_with(dujiang_waves::IMPORT_PREFIX) {
            return Err(
                Failure::failed(format!("the name {} belongs to a wave", self.name))
                    .hint("cancel its operation, fall back, or resolve it"),
            );
        }

        match client
            .resources::<WaveSpec>()
            .list(None)
            .await?
            .iter()
            .find(|wave| wave.name() == self.name)
        {
            Some(wave) => {
                Err(
                    Failure::failed(format!("{} belongs to the wave {}", self.name, wave.name()))
                        .hint("cancel its operation, or fall back"),
                )
            }
            None => Ok(()),
        }
    }
}

impl Job {
    fn form(&self) -> Form {
        if self.raw_csv {
            Form::Raw
        } else {
            Form::Spreadsheet
        }
    }

    fn extract(&self) -> Result<Extract, Failure> {
        let mapping = Mapping::read(&self.mapping).map_err(Failure::usage)?;
        Ok(Extract {
            mapping,
            dir: self.extract.clone(),
            position: self.position,
            is_delta: self.delta,
        })
    }

    async fn load(&self, client: &Client, data: &Path, dry_run: bool) -> Result<bool, Failure> {
        let extract = self.extract()?;
        let target = self.import.connect(client, data).await?;
        let mut rejects = FindingsFile::rejects(&self.out)?;
        if !dry_run {
            self.import.require_own(client).await?;
            target
                .set_state(ImportState::Loading)
                .await
                .map_err(failed)?;
            eprintln!(
                "note: the records accept no changes until the import is live; to remove them, run `dujiang mainframe discard {}`",
                self.import.name
            );
        }

        let result = load(&extract, &target, dry_run, &mut rejects).await;
        rejects.progress.clear();

        let result = result.map_err(failed)?;
        let has_rejects = result.iter().any(|summary| !summary.rejected.is_empty());
        let coverage = extract.coverage().await.map_err(failed)?;
        let is_clean = !has_rejects && coverage.unexplained() == 0;
        if self.output == Format::Json {
            if coverage.unexplained() > 0 {
                eprintln!(
                    "the mapping has unexplained breaks; `dujiang mainframe check` lists them"
                );
            }
            return output::json(&result).map(|()| is_clean);
        }

        report::print_load(&result, if dry_run { "VALID" } else { "LOADED" })?;
        if has_rejects {
            output::line(format_args!(
                "{} has the rejected records",
                rejects.path.display()
            ))?;
        }

        report::print_coverage(&coverage)?;
        Ok(is_clean)
    }

    async fn reconcile(&self, client: &Client, data: &Path) -> Result<bool, Failure> {
        let started_at = Timestamp::now();
        let extract = self.extract()?;
        let target = self.import.connect(client, data).await?;
        let is_takeover = target
            .status()
            .await
            .map_err(failed)?
            .iter()
            .all(|unit| matches!(unit.state, ImportState::Loading | ImportState::Held));
        if is_takeover {
            self.import.require_own(client).await?;
        }

        let mut breaks = FindingsFile::breaks(&self.out, self.form())?;
        let result = reconcile(
            &extract,
            &target,
            if is_takeover {
                Scope::Takeover
            } else {
                Scope::Records
            },
            &mut breaks,
        )
        .await;

        breaks.progress.clear();
        let result = result.map_err(failed)?;
        if self.output == Format::Table {
            report::print_reconciliation(&result, &breaks.first)?;
        }

        // Such a report must not pass for one that has checked all records, the totals and the mapping.
        let extent = match (self.delta, is_takeover) {
            (false, true) => "",
            (true, true) => ", for a delta only",
            (false, false) => ", without totals",
            (true, false) => ", for a delta only and without totals",
        };
        let subject = format!(
            "reconciliation of the import {} in {}{extent}",
            self.import.name, self.import.application
        );
        let page = report::sign(
            client,
            (subject, started_at),
            &result,
            &[self.mapping.clone(), breaks.path.clone()],
            &self.out,
        )
        .await?;

        if self.output == Format::Json {
            output::json(
                &json!({"reconciliation": result, "breaks": breaks.path, "report": page}),
            )?;
        } else {
            output::line(format_args!(
                "{} is the signed report, and {} has all breaks",
                page.display(),
                breaks.path.display()
            ))?;
        }

        Ok(result.unexplained == 0)
    }

    async fn parallel_run(&self, client: &Client, data: &Path) -> Result<bool, Failure> {
        self.import
            .require_rehearsal(client, "a parallel run posts transactions")
            .await?;
        self.import.require_own(client).await?;

        let extract = self.extract()?;
        let target = self.import.connect(client, data).await?;
        let units = target.status().await.map_err(failed)?;

        // The units would reject an unreconciled import too, but only after it is held, when `load` can no longer
        // correct the data.
        if units.iter().any(|unit| !unit.is_reconciled) {
            return Err(Failure::failed(format!(
                "the import {} is not reconciled",
                self.import.name
            ))
            .hint("run `dujiang mainframe reconcile` with the extract that is loaded"));
        }

        if units.iter().any(|unit| unit.state == ImportState::Loading) {
            target.set_state(ImportState::Held).await.map_err(failed)?;
        }

        target.set_state(ImportState::Live).await.map_err(failed)?;
        let mut breaks = FindingsFile::breaks(&self.out, self.form())?;
        let day =
            std::fs::canonicalize(&self.extract).map_err(Failure::file("read", &self.extract))?;
        let result = replay(
            &extract,
            &target,
            &format!(
                "{}-{}",
                self.import.name,
                day.file_name().unwrap_or_default().display()
            ),
            &mut breaks,
        )
        .await;

        breaks.progress.clear();
        let result = result.map_err(failed)?;
        let path = self.out.join("differences.csv");
        report::write_differences(&path, self.form(), &result.differences)
            .map_err(Failure::file("write", &path))?;

        if self.output == Format::Json {
            output::json(&result)?;
        } else {
            print_replay(&result)?;
            output::line(format_args!(
                "{} has the transactions, and {} the breaks",
                path.display(),
                breaks.path.display()
            ))?;
        }

        Ok(result.causes.is_empty())
    }
}

fn print_replay(result: &ReplayReport) -> Result<(), Failure> {
    for (side, outcomes) in [("legacy", &result.legacy), ("target", &result.target)] {
        output::line(format_args!(
            "{side}: {}",
            dujiang_types::validation::join(
                outcomes
                    .iter()
                    .map(|(name, count)| format!("{count} {name}"))
            )
        ))?;
    }

    let mut table = Table::new(&["CAUSE", "TRANSACTIONS", "CLOSING BREAKS"]);
    for (name, cause) in &result.causes {
        table.row(
            [
                name.clone(),
                cause.transactions.to_string(),
                cause.breaks.to_string(),
            ]
            .map(Into::into),
        );
    }

    if result.causes.is_empty() {
        output::line("no differences")
    } else {
        table.print()
    }
}

pub(super) fn run(command: &Command, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    let data = context.data();
    let is_clean = context.block_on(async {
        match command {
            Command::Load { job, dry_run } => job.load(client, data, *dry_run).await,
            Command::Reconcile(job) => job.reconcile(client, data).await,
            Command::ParallelRun(job) => job.parallel_run(client, data).await,
            Command::Discard { import, output } => {
                let state = import.discard(client, data).await?;
                match output {
                    Format::Json => output::json(&json!({"import": import.name, "state": state})),
                    Format::Table => output::line(format_args!("{} discarded", import.name)),
                }
                .map(|()| true)
            }
        }
    })?;

    if is_clean {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}
