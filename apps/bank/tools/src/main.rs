//! `dujiang-bank-tools`: load generation, ledger verification and drill hooks for the bank.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use comfy_table::{Table, presets};
use dujiang_bank_tools::discrepancies::{self, Selection};
use dujiang_bank_tools::hooks::Hook;
use dujiang_bank_tools::operations::Journal;
use dujiang_bank_tools::verify::{self, JournalReport, Report, UnitSource};
use dujiang_bank_tools::workload::{self, Mix};
use dujiang_bank_tools::{gaps, load, losses, saturate};
use dujiang_client::Client;
use dujiang_hooks::environment::Environment;
use dujiang_hooks::journal;
use dujiang_hooks::losses::LossReport;
use dujiang_hooks::summary::Summary;
use dujiang_pki::{Identity, read_token_file};
use dujiang_types::{Failure, UnitId, parse_duration};
use serde::Serialize;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Load and verify the bank on a Dujiang platform
#[derive(Parser)]
#[command(
    version,
    after_help = "Examples:
  dujiang-bank-tools load --rate 100 --duration 60s
  dujiang-bank-tools load --mix within=90,reads=10 --duration 10s -o json
  dujiang-bank-tools verify --complete-history
  dujiang-bank-tools discrepancies check --records records.csv"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// The platform's data directory [default: the same as for `dujiang`]
    #[arg(long, global = true, env = "DUJIANG_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
    /// Control server URLs, comma-separated, to load a platform on other machines
    #[arg(
        long,
        global = true,
        env = "DUJIANG_CONTROL",
        value_name = "URL",
        value_delimiter = ',',
        requires = "identity"
    )]
    control: Vec<String>,
    /// PEM file with the operator's certificate, for --control
    #[arg(long, global = true, env = "DUJIANG_IDENTITY", value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The name of the bank's application
    #[arg(long, global = true, default_value = "bank")]
    application: String,
    /// The journal that loads append to [default: journal-APPLICATION.jsonl in the data directory]
    #[arg(long, global = true, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, default_value = "table", value_parser = ["table", "json"])]
    output: String,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Open accounts, send operations at a constant rate and journal every attempt
    Load(LoadArgs),
    /// Check the ledger's invariants and reconcile it with the journal; exits with 1 on a violation
    Verify(VerifyArgs),
    /// Find and resolve what a restore or a forced promotion has lost; `dujiang report bank discrepancies` has the list
    #[command(subcommand)]
    Discrepancies(DiscrepanciesCommand),
    /// Measure peak throughput through one gateway and print it as JSON
    Saturate(saturate::Args),
    /// Serve a platform hook on stdin and stdout
    Hook { hook: Hook },
}

#[derive(clap::Subcommand)]
enum DiscrepanciesCommand {
    /// Compare the ledger with the loss reports, update the list of discrepancies, and count them
    Check {
        /// Also verify the open gaps against this file, and exit with 1 if that fails. It has one export of each source (counter, atm, drill, clearing, legacy) and of each other channel, from 24 hours before the loss until now
        #[arg(long, value_name = "FILE")]
        records: Option<PathBuf>,
    },
    /// As two officers of the centre, book the `lost` postings again, each at most once; exits with 1 if any needs
    /// manual correction
    Book(OfficerArgs),
    /// As two officers of the centre, dismiss discrepancies; a gap needs a passed verification
    Dismiss {
        /// gap, unconfirmed, unexplained or incomplete for all of that kind, or an ID from the list
        #[arg(required = true, value_name = "KIND|ID")]
        selections: Vec<Selection>,
        #[command(flatten)]
        officer: OfficerArgs,
    },
    /// Outside production, verify and dismiss the gaps with test officers and without records
    Rehearse,
}

#[derive(clap::Args)]
struct OfficerArgs {
    /// File with the officer's access token
    #[arg(long, value_name = "FILE")]
    token: PathBuf,
    /// The reason, for the business journal; both officers give the same one
    #[arg(long)]
    reason: String,
    /// As the second officer, approve what the first officer has ordered with the same command
    #[arg(long)]
    approve: bool,
}

impl OfficerArgs {
    fn read_token(&self) -> Result<String, Failure> {
        read_token_file(&self.token).map_err(Failure::file("read", &self.token))
    }
}

#[derive(clap::Args)]
struct LoadArgs {
    /// Operations started per second
    #[arg(long, default_value_t = 100)]
    rate: u32,
    /// Duration, such as 30s or 5m [default: until Ctrl-C]
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Accounts to open across all units
    #[arg(long, default_value_t = 300)]
    accounts: u32,
    /// Concurrent requests per unit and gateway
    #[arg(long, default_value_t = load::CONCURRENCY, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=4096))]
    concurrency: usize,
    /// Weights of within and across (transfers within and across units), payments (interbank), deposits, withdrawals,
    /// reversals, holds, captures, releases and reads [default: all kinds]
    #[arg(long, value_name = "KIND=WEIGHT,...")]
    mix: Option<Mix>,
    /// Seed for all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(clap::Args)]
struct VerifyArgs {
    /// The journal covers the platform's entire history, so any other posting is a violation
    #[arg(long)]
    complete_history: bool,
    /// After a forced promotion: do not report the writes in loss manifests as violations
    #[arg(long)]
    accept_losses: bool,
    /// How long to wait for messages in flight once their number stops falling
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_duration)]
    settle: Duration,
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// One thread suffices for thousands of requests per second, and leaves the other CPUs to the platform.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match &cli.command {
        Command::Load(args) => cli.load(args).await,
        Command::Verify(args) => cli.verify(args).await,
        Command::Discrepancies(command) => Box::pin(cli.discrepancies(command)).await,
        Command::Saturate(args) => {
            async {
                print(
                    &saturate::run(args, &cli.environment().await?)
                        .await?
                        .to_string(),
                )
            }
            .await
        }
        Command::Hook { hook } => hook.serve().await,
    };

    result.map_or_else(
        |failure| {
            eprintln!("error: {failure}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

impl Cli {
    /// Returns a client for the control servers in `--control`, or `None` if the tool works with the local platform in
    /// the data directory.
    fn client(&self) -> Result<Option<Client>, Failure> {
        if self.control.is_empty() {
            return Ok(None);
        }
        let Some(file) = self.identity.as_ref() else {
            return Ok(None);
        };

        let identity = Identity::from_file(file).map_err(Failure::file("read", file))?;
        Ok(Some(Client::new(&self.control, &identity)?))
    }

    /// Returns the idempotency keys of the writes that a unit lost in a forced promotion, so that the checker can
    /// accept that these writes are missing.
    async fn lost_keys(
        &self,
        environment: &Environment,
        unit: &UnitId,
    ) -> Result<Vec<String>, Failure> {
        if let Some(client) = self.client()? {
            let report = Box::pin(LossReport::read(&client, environment, unit, &[])).await?;
            return Ok(report
                .lost
                .into_iter()
                .filter_map(|lost| lost.record.key)
                .collect());
        }

        let manifests = dujiang_hooks::losses::manifests(&environment.data, unit)
            .map_err(|error| Failure::because("cannot read the loss manifests", &error))?;
        Ok(manifests
            .iter()
            .flat_map(|(_, manifest)| losses::keys(manifest))
            .collect())
    }

    async fn environment(&self) -> Result<Environment, Failure> {
        let Some(client) = self.client()? else {
            return Environment::open(
                &dujiang_local::data_dir::locate(self.data.as_deref())?,
                &self.application,
            );
        };

        Environment::fetch(&client, Path::new("."), Some(&self.application))
            .await?
            .with_token(&client)
            .await
    }

    /// Returns a client of the control plane, from which the loss reports are read: the servers in `--control`, or else
    /// the local platform.
    fn platform(&self, environment: &Environment) -> Result<Client, Failure> {
        match self.client()? {
            Some(client) => Ok(client),
            None => dujiang_hooks::connect(&environment.data, self.identity.as_deref()),
        }
    }

    async fn discrepancies(&self, command: &DiscrepanciesCommand) -> Result<(), Failure> {
        let environment = self.environment().await?;
        match command {
            DiscrepanciesCommand::Check { records } => {
                self.check(&environment, records.as_deref()).await
            }
            DiscrepanciesCommand::Book(officer) => self.book(&environment, officer).await,
            DiscrepanciesCommand::Dismiss {
                selections,
                officer,
            } => self.dismiss(&environment, selections, officer).await,
            DiscrepanciesCommand::Rehearse => {
                let count = gaps::rehearse(&environment).await?;
                self.print(&count, &format!("gaps dismissed: {count}"))
            }
        }
    }

    async fn check(
        &self,
        environment: &Environment,
        records: Option<&Path>,
    ) -> Result<(), Failure> {
        // Payments wait for the verification, so it comes first. Its failure must not hide the other evidence.
        let verification = match records {
            Some(file) => gaps::verify(environment, file).await.map(Some),
            None => Ok(None),
        };
        let loss_reports = async {
            discrepancies::check_loss_reports(&self.platform(environment)?, environment).await
        };
        let loss_reports = loss_reports.await;

        let mut lines = Vec::new();
        if let Ok(Some(count)) = verification {
            lines.push(format!("gaps verified: {count}"));
        }

        // Print the counts only if the loss reports were checked. Otherwise the counts could be too low.
        if loss_reports.is_ok() {
            let counts = discrepancies::open_counts(environment).await?;
            lines.push(format!(
                "open discrepancies: {}",
                counts.values().sum::<u64>()
            ));
            lines.extend(
                counts
                    .iter()
                    .map(|(kind, count)| format!("  {kind}: {count}")),
            );
            self.print(&counts, &lines.join("\n"))?;
        } else if !lines.is_empty() {
            eprintln!("{}", lines.join("\n"));
        }

        verification.and(loss_reports)
    }

    async fn dismiss(
        &self,
        environment: &Environment,
        selections: &[Selection],
        officer: &OfficerArgs,
    ) -> Result<(), Failure> {
        let token = officer.read_token()?;
        let reason = &officer.reason;
        let has_gaps = selections.contains(&Selection::Gaps);

        let mut count;
        let state = if officer.approve {
            count =
                discrepancies::approve_dismissal(environment, selections, &token, reason).await?;
            if has_gaps {
                count += gaps::approve(environment, &token, reason).await?;
            }
            "dismissed"
        } else {
            count = discrepancies::order_dismissal(environment, selections, &token, reason).await?;
            if has_gaps {
                count += gaps::dismiss(environment, &token, reason).await?;
            }
            "awaiting approval"
        };

        self.print(&count, &format!("discrepancies {state}: {count}"))
    }

    async fn book(&self, environment: &Environment, officer: &OfficerArgs) -> Result<(), Failure> {
        let client = self.platform(environment)?;
        let token = officer.read_token()?;
        let reason = &officer.reason;
        let (state, result) = if officer.approve {
            (
                "booked again",
                discrepancies::approve_reapplication(&client, environment, &token, reason).await?,
            )
        } else {
            (
                "awaiting approval",
                discrepancies::order_reapplication(&client, environment, &token, reason).await?,
            )
        };

        self.print(&result, &format!("postings {state}: {}", result.postings))?;
        if result.unresolved.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "the following is left to an officer:\n{}",
            result.unresolved.join("\n")
        )))
    }

    async fn load(&self, args: &LoadArgs) -> Result<(), Failure> {
        let environment = self.environment().await?;
        let path = self
            .journal
            .clone()
            .unwrap_or_else(|| journal::default_path(&environment.data, &self.application));
        eprintln!("opening accounts; the journal is {}", path.display());

        let options = load::Options {
            concurrency: args.concurrency,
            ..load::Options::new(environment, path, args.rate, args.seed)
        };
        let load = workload::start(&options, args.accounts, args.mix.unwrap_or_default()).await?;
        let report_progress = async {
            while !load.has_failed() {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                let load::Progress {
                    started,
                    acknowledged,
                    rejected,
                    unknown,
                    ..
                } = load.progress();
                eprintln!(
                    "{started} started, {acknowledged} acknowledged, {rejected} rejected, {unknown} unknown"
                );
            }
        };

        tokio::select! {
            _ = tokio::time::timeout(args.duration.unwrap_or(Duration::MAX), report_progress) => {}
            _ = tokio::signal::ctrl_c() => eprintln!("waiting for requests in flight"),
        }

        let summary = load.stop().await?;
        self.print(&summary, &table(&Summary::HEADINGS, summary.rows()))
    }

    async fn verify(&self, args: &VerifyArgs) -> Result<(), Failure> {
        let environment = self.environment().await?;
        let default = journal::default_path(&environment.data, &self.application);
        let path = self
            .journal
            .clone()
            .or((args.complete_history || default.exists()).then_some(default));
        let journal = path.as_deref().map(Journal::read).transpose()?;
        let mut options = verify::Options {
            complete_history: args.complete_history,
            settle: args.settle,
            ..Default::default()
        };

        // Losses are accepted only on request: a manifest would also list writes that an automatic failover had wrongly
        // lost.
        if args.accept_losses {
            for unit in environment.units.keys() {
                options
                    .lost
                    .extend(self.lost_keys(&environment, unit).await?);
            }
        }

        let progress = |message: &str| eprintln!("{message}");
        let report = verify::verify(
            &UnitSource::all(&environment),
            journal.as_ref(),
            options,
            progress,
        )
        .await?;
        self.print(&report, &describe(&report))?;

        if report.is_clean() {
            Ok(())
        } else {
            Err(Failure::failed(format!(
                "{} violations",
                report.violation_count
            )))
        }
    }

    fn print(&self, value: &impl Serialize, text: &str) -> Result<(), Failure> {
        let json = serde_json::to_string_pretty(value)
            .map_err(|error| Failure::because("cannot encode JSON", &error))?;
        print(if self.output == "json" { &json } else { text })
    }
}

fn describe(report: &Report) -> String {
    let rows = report.units.iter().map(|(name, unit)| {
        let balances: Vec<_> = unit
            .balances_minor
            .iter()
            .map(|(currency, minor)| format!("{minor} {currency}"))
            .collect();
        let balances = if unit.initialized {
            balances.join(", ")
        } else {
            "not initialized".to_owned()
        };

        let [accounts, postings, entries] =
            [unit.accounts, unit.postings, unit.entries].map(|count| count.to_string());
        vec![
            name.to_string(),
            unit.dc.to_string(),
            unit.epoch.to_string(),
            accounts,
            postings,
            entries,
            balances,
        ]
    });

    let mut lines = vec![table(
        &[
            "UNIT",
            "PRIMARY",
            "EPOCH",
            "ACCOUNTS",
            "POSTINGS",
            "ENTRIES",
            "BALANCES (MINOR)",
        ],
        rows,
    )];

    if let Some(JournalReport {
        acknowledged,
        lost,
        rejected,
        unknown_done,
        unknown_not_done,
        returned,
        ..
    }) = report.journal
    {
        lines.push(format!(
            "journal: {acknowledged} acknowledged and posted ({returned} returned), {rejected} rejected and absent, \
             {unknown_done} unknown and posted, {unknown_not_done} unknown and absent, \
             {lost} lost postings (for other lost writes, see `dujiang unit losses`)"
        ));
    }

    lines.extend((report.backlog > 0).then(|| {
        format!(
            "backlog: {} recent payments are still in transit",
            report.backlog
        )
    }));
    lines.extend(report.notes());
    lines.extend(report.violations.iter().map(ToString::to_string));
    lines.extend(report.is_clean().then(|| {
        format!(
            "all invariants hold (settled after {:.1} s)",
            report.settled_s
        )
    }));

    lines.join("\n")
}

fn table(headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    Table::new()
        .load_style(presets::NOTHING)
        .set_header(headings)
        .add_rows(rows)
        .trim_fmt()
}

fn print(text: &str) -> Result<(), Failure> {
    writeln!(io::stdout(), "{text}")
        .map_err(|error| Failure::because("cannot write the output", &error))
}
