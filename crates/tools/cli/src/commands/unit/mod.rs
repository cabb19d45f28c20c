//! `dujiang unit`: manual failover controls and the data loss report.

mod losses;

use dujiang_api::operation::{AllowFailover, ForcePromote, OperationSpec, SuspendSync};
use dujiang_api::{DcId, UnitId};
use dujiang_devcluster::Failure;

use crate::context::Context;
use crate::operations::{self, StartOptions};

/// Recover a unit manually, or list the commits it has lost
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  dujiang unit allow-failover unit-1\n  dujiang unit losses unit-1 -o csv"
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Reset a unit's flap protection, which re-enables automatic failover
    ///
    /// After a recent failover, a unit fails over again only if its primary is certainly down. Otherwise
    /// `dujiang status` reports the `flapping` rule, and the unit waits for this command.
    #[command(after_help = "Example:\n  dujiang unit allow-failover unit-1")]
    AllowFailover(Target),
    /// Request the promotion of a replica that may lack acknowledged commits
    ///
    /// For a unit that has lost too many replicas for a safe election. Commits that exist only on those replicas are
    /// LOST; `dujiang unit losses` lists them once the replicas return. Rejected while the primary reports or automatic
    /// failover is possible. A last remaining replica also needs `dujiang unit suspend-sync`.
    #[command(after_help = "Example:\n  dujiang unit force-promote unit-1 --dc guiyang-1 --request")]
    ForcePromote {
        /// The data center whose replica is promoted
        #[arg(long)]
        dc: DcId,
        #[command(flatten)]
        request: Request,
    },
    /// Request that a primary without standbys accepts commits
    ///
    /// Suspends synchronous replication until a standby streams again. If the primary's data center is lost in the
    /// meantime, these commits are LOST. Rejected while a standby is streaming.
    #[command(after_help = "Example:\n  dujiang unit suspend-sync unit-1 --request")]
    SuspendSync(Request),
    Losses(losses::Args),
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The unit
    unit: UnitId,
    #[command(flatten)]
    options: StartOptions,
}

#[derive(Debug, clap::Args)]
struct Request {
    /// Submit the request; another operator must approve it within 15 minutes
    #[arg(long = "request", required = true)]
    _submit: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (spec, target) = match &args.command {
        Command::Losses(args) => return losses::run(args, context),
        Command::AllowFailover(target) => {
            (OperationSpec::new(&AllowFailover { unit: target.unit.clone() }), target)
        }
        Command::ForcePromote { dc, request: Request { target, .. } } => {
            (OperationSpec::new(&ForcePromote { unit: target.unit.clone(), to: dc.clone() }), target)
        }
        Command::SuspendSync(Request { target, .. }) => {
            (OperationSpec::new(&SuspendSync { unit: target.unit.clone() }), target)
        }
    };
    operations::start(&spec, &target.options, context)
}
