//! `dujiang platform status|upgrade|rollback|finalize`: upgrades the version of Dujiang that the hosts run.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::operation::upgrade::{
    FinalizePlatform, RollBackPlatform, UpgradePlatform, UpgradeProgress,
};
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::status::{HostView, Status};
use dujiang_types::version::PlatformVersion;
use dujiang_types::{Failure, HostId};
use serde::Serialize;

use crate::context::Context;
use crate::format::parse_duration;
use crate::operations::{self, FollowOptions, StartOptions};
use crate::output::{self, Format};
use crate::progress::confirm;
use crate::table::{Cell, Table};
use crate::upgrade_check;

#[derive(Debug, clap::Args)]
pub(super) struct StatusArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
pub(super) struct UpgradeArgs {
    /// The version [default: the newest one that is installed]
    #[arg(long, value_name = "VERSION")]
    to: Option<String>,
    /// Only run the preflight checks
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    options: RunOptions,
}

#[derive(Debug, clap::Args)]
pub(super) struct RunOptions {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
    /// How long to wait; the operation continues afterwards
    #[arg(long, value_name = "TIME", default_value = "12h", value_parser = parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

impl RunOptions {
    fn follow(&self) -> FollowOptions {
        FollowOptions {
            timeout: self.timeout,
            output: self.output,
        }
    }

    fn start(
        &self,
        question: &str,
        spec: &OperationSpec,
        context: &Context,
    ) -> Result<(), Failure> {
        if !self.yes {
            confirm(question)?;
        }

        let options = StartOptions {
            dry_run: false,
            no_wait: self.no_wait,
            follow: self.follow(),
        };
        operations::start(spec, &options, context)
    }
}

/// The output of `dujiang platform status`: the version of Dujiang that the platform and each host run, and any upgrade
/// in progress.
#[derive(Serialize)]
struct Overview {
    version: PlatformVersion,
    hosts: BTreeMap<HostId, HostView>,
    /// The running upgrade or rollback of Dujiang itself; `None` if there is none.
    operation: Option<Operation>,
}

impl Overview {
    fn read(context: &Context) -> Result<Self, Failure> {
        let status: Status = context.get("/v1/status")?;
        let version = status.version.ok_or_else(|| {
            Failure::rejected("the platform's version is not visible")
                .hint("use a role on the platform, without a scope")
        })?;
        let mut operations = status.operations.into_iter();

        Ok(Self {
            version,
            hosts: status.hosts,
            operation: operations.find(|operation| UpgradeProgress::of(operation).is_some()),
        })
    }
}

pub(super) fn status(args: &StatusArgs, context: &Context) -> Result<(), Failure> {
    let overview = Overview::read(context)?;
    if args.output == Format::Json {
        return output::json(&overview);
    }

    let version = &overview.version;
    output::line(format_args!(
        "version {}, store format {}",
        version.current, version.format
    ))?;
    if let Some(operation) = &overview.operation {
        output::line(operations::progress_message(operation, true))?;
    } else if let Some(target) = &version.target {
        let next = if version.upgraded_at.is_some() {
            "finalize"
        } else {
            "upgrade"
        };
        output::line(format_args!(
            "the upgrade to {target} awaits `dujiang platform {next}` or `dujiang platform rollback`"
        ))?;
    }

    let mut table = Table::new(&["HOST", "VERSION"]);
    for (name, host) in &overview.hosts {
        let running = if host.reporting {
            host.version.as_deref()
        } else {
            None
        };
        table.row([name.as_str(), running.unwrap_or("unknown")].map(Cell::from));
    }
    table.print()
}

pub(super) fn upgrade(args: &UpgradeArgs, context: &Context) -> Result<(), Failure> {
    // An upgrade that has begun has passed this check, and must be able to continue.
    let platform = Overview::read(context)?.version;
    if platform.target.is_none() && args.to.as_ref() != Some(&platform.current) {
        upgrade_check::check_platform(&platform.current, context)?;
    }

    let options = &args.options;
    let check = OperationSpec::new(&UpgradePlatform {
        version: args.to.clone(),
        check: true,
    });

    // Run the preflight checks first, so that the user and an approver see the version, and an upgrade that would fail
    // them never awaits approval.
    let started = context.call(context.client()?.submit_spec(&check))?;
    let client = context.client()?;
    if args.check {
        return context.block_on(operations::follow(&client, started, &options.follow()));
    }
    let checked = context.block_on(operations::wait(&client, started, &options.follow()))?;
    operations::outcome(&checked)?;

    let version = UpgradeProgress::of(&checked)
        .ok_or_else(|| Failure::failed("the preflight checks have named no version"))?
        .version;
    let question = format!("Switch all hosts to dujiang {version}?");
    let spec = OperationSpec::new(&UpgradePlatform {
        version: Some(version),
        check: false,
    });
    options.start(&question, &spec, context)
}

pub(super) fn roll_back(
    force: bool,
    options: &RunOptions,
    context: &Context,
) -> Result<(), Failure> {
    let version = Overview::read(context)?.version.current;
    let question = format!("Return all hosts to dujiang {version}?");

    options.start(
        &question,
        &OperationSpec::new(&RollBackPlatform { version, force }),
        context,
    )
}

pub(super) fn finalize(options: &RunOptions, context: &Context) -> Result<(), Failure> {
    let PlatformVersion {
        current, target, ..
    } = Overview::read(context)?.version;
    let version = target.ok_or_else(|| {
        Failure::rejected(format!(
            "there is no upgrade to finalize: {current} is final"
        ))
    })?;
    let question = format!("Finalize dujiang {version}, and give up the rollback to {current}?");

    options.start(
        &question,
        &OperationSpec::new(&FinalizePlatform { version }),
        context,
    )
}
