//! `dujiang service`: installs service classes, and creates and operates services.

mod class;
mod mysql_dump;
mod session;
pub(super) mod settings;
mod view;

use std::path::{Path, PathBuf};

use dujiang_api::operation::OperationSpec;
use dujiang_api::operation::command::RestartApplication;
use dujiang_api::service::{
    BackupService, ImportService, RecoverMembers, ReplaceMember, RestoreService, ServiceSpec,
};
use dujiang_artifact::sha256_of_file;
use dujiang_types::{AppId, DcId, Failure};
use tempfile::NamedTempFile;

pub(super) use self::view::print_backups;
use crate::context::Context;
use crate::dumps;
use crate::operations::{self, FollowOptions, StartOptions};
use crate::output::Format;

/// Run a database or a message broker from the service catalog
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang get serviceclasses` lists the catalog, `dujiang get services` the services, and `dujiang app logs NAME` shows
a service's logs. An application uses a service with `uses: { NAME: CLASS }` in its dujiang.yaml.

Examples:
  dujiang service create orders --class mariadb
  dujiang service status orders")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Add a class to the catalog, or update a class; existing services keep their scripts until they are updated
    #[command(after_help = "Example:\n  dujiang service install services/mariadb")]
    Install {
        /// The directory with class.yaml and the files that it lists
        dir: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Create a service, and wait until it is ready
    #[command(
        after_help = "Example:\n  dujiang service create events --class kafka --set topics=orders:3"
    )]
    Create {
        /// The service
        name: AppId,
        /// The service class
        #[arg(long)]
        class: String,
        /// The data centers of the members, one or three [default: one in dev/test, and otherwise three]
        #[arg(long, value_name = "DC", value_delimiter = ',')]
        data_centers: Vec<DcId>,
        #[command(flatten)]
        settings: settings::Settings,
        #[command(flatten)]
        options: FollowOptions,
    },
    /// Change a service's version, size or parameters, and adopt the current class; members restart one at a time
    #[command(after_help = "Example:\n  dujiang service update orders --volume-mib 4096")]
    Update {
        /// The service
        name: AppId,
        #[command(flatten)]
        settings: settings::Settings,
        #[command(flatten)]
        options: FollowOptions,
    },
    /// Show a service's conditions and members
    #[command(after_help = "Example:\n  dujiang service status orders")]
    Status(view::ViewArgs),
    /// Restart the members one at a time
    #[command(after_help = "Example:\n  dujiang service restart orders")]
    Restart(Target),
    /// Back up a service now, and test the restore
    #[command(after_help = "Example:\n  dujiang service backup orders")]
    Backup(Target),
    /// List a service's backups
    #[command(after_help = "Example:\n  dujiang service backups orders")]
    Backups(view::ViewArgs),
    /// Replace a service's data by a backup, or by the data of a point in time; the current data is backed up first
    #[command(
        after_help = "Examples:\n  dujiang service restore orders --backup 4f3c2a1b\n  dujiang service restore orders --time 2027-01-09T10:30:00+08:00"
    )]
    Restore {
        #[command(flatten)]
        target: Target,
        /// The backup, as `dujiang service backups` lists it, or as `dujiang get finalbackups` does for a purged service
        #[arg(long, value_name = "ID", required_unless_present = "time")]
        backup: Option<String>,
        /// Keep the commits before this time, in whole seconds
        #[arg(long, value_name = "TIME", conflicts_with = "backup", value_parser = crate::argument_error::parse_timestamp)]
        time: Option<jiff::Timestamp>,
        /// Do not back up the current data first, because that data is damaged
        #[arg(long)]
        discard_current: bool,
    },
    /// Load an existing dump into a service, and compare the result with the dump
    #[command(after_help = "Example:\n  dujiang service import orders --file orders.sql")]
    Import {
        #[command(flatten)]
        target: Target,
        /// The dump
        #[arg(long, value_name = "PATH")]
        file: PathBuf,
    },
    Export(session::ExportArgs),
    Sql(session::SqlArgs),
    /// Replace one member by an empty one, which copies the data from the others
    #[command(after_help = "Example:\n  dujiang service replace-member orders --dc chengdu-2")]
    ReplaceMember {
        #[command(flatten)]
        target: Target,
        /// The data center of the member
        #[arg(long)]
        dc: DcId,
    },
    /// Let the last member serve alone after the loss of a region; a second person must accept the stated loss
    #[command(after_help = "Example:\n  dujiang service recover orders --dc guiyang-1")]
    Recover {
        #[command(flatten)]
        target: Target,
        /// The data center of the surviving member
        #[arg(long)]
        dc: DcId,
    },
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The service
    name: AppId,
    #[command(flatten)]
    options: StartOptions,
}

/// Runs a `dujiang service` subcommand, such as creating, backing up or recovering a service.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (spec, target) = match &args.command {
        Command::Install { dir, output } => return class::install(dir, *output, context),
        Command::Create {
            name,
            class,
            data_centers,
            settings,
            options,
        } => {
            let client = context.client()?;
            return context.block_on(settings.create(&client, name, class, data_centers, options));
        }
        Command::Update {
            name,
            settings,
            options,
        } => {
            return context.block_on(settings.update(&context.client()?, name, options));
        }
        Command::Status(args) => return view::status(args, context),
        Command::Backups(args) => return view::backups(args, context),
        Command::Import { target, file } => {
            return import(&target.name, file, &target.options, context);
        }
        Command::Export(args) => {
            return context.block_on(session::export(&context.client()?, args));
        }
        Command::Sql(args) => return context.block_on(session::sql(&context.client()?, args)),
        Command::Restart(target) => {
            let application = target.name.clone();
            (
                OperationSpec::new(&RestartApplication { application }),
                target,
            )
        }
        Command::Backup(target) => {
            let service = target.name.clone();
            (OperationSpec::new(&BackupService { service }), target)
        }
        Command::Restore {
            target,
            backup,
            time,
            discard_current,
        } => {
            let params = RestoreService {
                service: target.name.clone(),
                backup: backup.clone().unwrap_or_default(),
                time: *time,
                discard_current: *discard_current,
            };
            (OperationSpec::new(&params), target)
        }
        Command::ReplaceMember { target, dc } => {
            let params = ReplaceMember {
                application: target.name.clone(),
                dc: dc.clone(),
            };
            (OperationSpec::new(&params), target)
        }
        Command::Recover { target, dc } => {
            let params = RecoverMembers {
                application: target.name.clone(),
                dc: dc.clone(),
            };
            (OperationSpec::new(&params), target)
        }
    };

    operations::start(&spec, &target.options, context)
}

pub(super) fn import(
    name: &AppId,
    file: &Path,
    options: &StartOptions,
    context: &Context,
) -> Result<(), Failure> {
    let client = context.client()?;
    let service = context
        .block_on(async { Ok(client.resources::<ServiceSpec>().get(name.as_str()).await?) })?;

    // The dump of another class may have any format.
    let mut converted = None;
    if service.spec.class == mysql_dump::CLASS {
        converted = mysql_dump::decode(file).map_err(Failure::file("import", file))?;
    }
    let dump = converted.as_ref().map_or(file, NamedTempFile::path);

    let spec = OperationSpec::new(&ImportService {
        service: name.clone(),
        sha256: sha256_of_file(dump).map_err(Failure::failed)?,
    });
    let path = format!("/v1/services/{name}");
    dumps::upload(&spec, &path, dump, options, context)
}
