//! The `dujiang-bank` executable: serves the API or runs a maintenance command.

mod commands;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory, Parser, Subcommand};
use dujiang_bank::{
    ARCHIVE_AFTER_DAYS_MIN, Bank, BankConfig, BankIdentity, ClearingConfig, SimulatedClearing,
};
use dujiang_sdk::{Options, Server, log_to_stderr};
use jiff::civil::{Date, Time};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Core banking on the Dujiang platform. Without a command it serves requests.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: Option<Args>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Generates sample data: members, verified customers, current accounts with history, time deposits and
    /// loans.
    ///
    /// Seeds the units whose home is this data center. Existing data is kept, so an interrupted run can be
    /// repeated. Prints the new current account numbers, one per line.
    Seed(commands::seed::SeedArgs),
    /// Verifies or exports the business journals.
    #[command(subcommand)]
    Journal(commands::journal::Command),
    /// Recomputes the local units' ledgers from their entries and reports discrepancies.
    ///
    /// Covers postings, balances, interest and the trial balance. Exits with 1 if there are findings, and otherwise with
    /// 3 if the interest of an account was not recomputed.
    Audit(commands::audit::Args),
    /// Converts the ledgers of versions 0.1 and 0.2 to the smaller format, while the bank serves requests.
    ///
    /// Audits the local units, converts their payments in small batches, and audits the units again. An interrupted run
    /// can be repeated. Convert only once the upgrade is final: a conversion rules out a rollback.
    Convert(commands::convert::ConvertArgs),
    /// Verifies or exports the Parquet files of archived months.
    #[command(subcommand)]
    Archive(commands::archive::Command),
    /// Writes this version's schema migrations into a directory, for `dujiang db migrate --dir`.
    Migrations {
        /// The directory; it is created if necessary.
        dir: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct Args {
    /// Address to listen on.
    #[arg(long, value_name = "ADDR")]
    listen: SocketAddr,
    /// The units file written by the agent.
    #[arg(long, value_name = "FILE")]
    units: PathBuf,
    /// File with the platform's secret.
    #[arg(long, value_name = "FILE")]
    secret: PathBuf,
    /// File with this instance's identity.
    #[arg(long, value_name = "FILE")]
    identity: PathBuf,
    /// Daily cut-off time in China; later postings belong to the next business day. Without it, cut-offs are
    /// manual.
    #[arg(long, value_name = "HH:MM")]
    cut_off: Option<Time>,
    /// First business day of new units, such as the open day of a legacy system. Defaults to today.
    #[arg(long, value_name = "YYYY-MM-DD")]
    first_day: Option<Date>,
    /// Move each month to the archive this many days after its end; at least 125. Without it, months stay in the
    /// database.
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u16).range(i64::from(ARCHIVE_AFTER_DAYS_MIN)..))]
    archive_after_days: Option<u16>,
    /// Clearing system adapter. Without one, interbank payments are rejected.
    #[arg(long, value_name = "ADAPTER", requires = "bank_code")]
    clearing: Option<ClearingAdapter>,
    /// This bank's clearing code: 12 digits.
    #[arg(long, value_name = "CODE")]
    bank_code: Option<String>,
    /// This bank's BIC, if payment files may name it by one.
    #[arg(long, value_name = "BIC")]
    bic: Option<String>,
    /// Open accounts only for active customers who have completed KYC. This is the default in production.
    #[arg(long)]
    require_kyc: bool,
    /// Open accounts for customers without a KYC record even in production, for example if another system verifies them.
    #[arg(long, env = "BANK_KYC_OPTIONAL")]
    kyc_optional: bool,
    /// The lengths of the legacy account and card numbers that request bodies and payment messages may contain
    #[arg(
        long,
        value_name = "DIGITS",
        value_delimiter = ',',
        default_value = "16,19"
    )]
    legacy_number_lengths: Vec<usize>,
}

/// Available clearing system adapters.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum ClearingAdapter {
    /// An in-process counterparty for tests and drills. The creditor account number selects its behaviour.
    Simulated,
}

impl Args {
    fn clearing_config(&self) -> Option<ClearingConfig> {
        let system = match self.clearing? {
            ClearingAdapter::Simulated => Arc::new(SimulatedClearing::default()),
        };
        Some(ClearingConfig {
            code: self.bank_code.clone()?,
            system,
        })
    }
}

/// The number of runtime threads. Two are enough, because the server mostly waits for the database.
const WORKER_THREADS: usize = 2;

/// The exit code of an audit that has no findings, but has skipped accounts.
const EXIT_INCOMPLETE: u8 = 3;

fn main() -> ExitCode {
    let cli = Cli::parse();
    log_to_stderr();

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build();
    let result = runtime
        .map_err(Into::into)
        .and_then(|runtime| runtime.block_on(run(cli)));

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = &*error, "dujiang-bank failed");
            if error.is::<commands::audit::Incomplete>() {
                ExitCode::from(EXIT_INCOMPLETE)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

async fn run(cli: Cli) -> Result<(), Box<dyn std::error::Error>> {
    match (cli.command, cli.serve) {
        (Some(Command::Seed(args)), _) => commands::seed::run(args).await,
        (Some(Command::Journal(command)), _) => commands::journal::run(command).await,
        (Some(Command::Audit(args)), _) => commands::audit::run(args).await,
        (Some(Command::Convert(args)), _) => commands::convert::run(args).await,
        (Some(Command::Archive(command)), _) => commands::archive::run(command).await,
        (Some(Command::Migrations { dir }), _) => Ok(write_migrations(&dir)?),
        (None, Some(args)) => serve(args).await,
        (None, None) => Err(Cli::command().render_usage().to_string().into()),
    }
}

fn write_migrations(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    for migration in dujiang_bank::migrations() {
        let file = dir.join(format!("{:03}.sql", migration.version));
        std::fs::write(file, migration.sql)?;
    }

    Ok(())
}

async fn serve(args: Args) -> Result<(), Box<dyn std::error::Error>> {
    let shutdown = dujiang_sdk::shutdown_signal()?;
    let clearing = args.clearing_config();
    let options = Options {
        listen: args.listen,
        units: args.units,
        secret: args.secret,
        identity: args.identity,
    };
    let Args {
        cut_off,
        first_day,
        archive_after_days,
        require_kyc,
        kyc_optional,
        legacy_number_lengths,
        bank_code,
        bic,
        ..
    } = args;

    let identity = BankIdentity {
        code: bank_code,
        bic,
    };
    let bank = Bank::new(BankConfig {
        cut_off,
        first_day,
        archive_after_days,
        identity,
        clearing,
        require_kyc: (require_kyc || kyc_optional).then_some(require_kyc),
        legacy_number_lengths,
    });

    let server = Server::bind(bank, &options).await?;
    tracing::info!(address = %server.address(), "listening");
    server
        .run(async move {
            shutdown.await;
            tracing::info!("shutting down");
        })
        .await;

    Ok(())
}
