//! `dujiang init`: installs a new platform on its first control host.

use std::path::PathBuf;

use dujiang_api::host::HostSpec;
use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::Progress;
use dujiang_install::initial_keys::import_secret;
use dujiang_install::manifest::{Checks, Manifest};
use dujiang_install::{first_user, host};
use dujiang_local::data_dir::DataDir;
use dujiang_types::{Failure, HostId};
use serde_json::json;

use crate::installation::{InstallOptions, ProgressReporter};

/// Install a new platform's first control host on this machine
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Creates the platform's keys, starts the agent and a control plane, and applies the manifest. Units start
to serve when their hosts have joined. An interrupted run can be repeated. Make later changes with
`dujiang apply`, from any machine.

Example:
  dujiang init -f platform.yaml --host chengdu-1a")]
pub struct Args {
    /// The platform manifest, with a Host for each server
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// The name of this machine's control host in the manifest
    #[arg(long)]
    host: HostId,
    /// The file `keys/root.json` of an earlier platform, whose backups this one can then restore
    #[arg(long, value_name = "FILE")]
    secret: Option<PathBuf>,
    #[command(flatten)]
    options: InstallOptions,
}

/// Installs the first control host of a new platform, applies the manifest, creates the first user, and prints the next
/// steps.
pub fn run(
    Args {
        file,
        host,
        secret,
        options,
    }: &Args,
    context: &Context,
) -> Result<(), Failure> {
    let manifest = Manifest::read(file, Checks::Host)?;
    if let Some(region) = manifest.indispensable_region()
        && !manifest.settings.control.without_witness
    {
        let hint = "add a witness at a third location, and give both regions equally many control hosts, as in examples/hosts.yaml; \
                    to accept that risk, add `control: { without_witness: true }` to the Settings";
        return Err(Failure::usage(format!(
            "the loss of {region} would stop all units, and could lose commits"
        ))
        .hint(hint));
    }
    if let Some(file) = secret {
        import_secret(context.data(), &manifest, file)?;
    }

    let progress = Progress::new();
    let service = options.service();
    let first_user = context.block_on(async {
        let client = host::init(&manifest, Some(host), context.data(), &service)?;
        let data = DataDir::open(context.data())?;
        let applied = host::apply(
            &client,
            &manifest,
            &data,
            &service,
            &ProgressReporter(&progress),
        )
        .await?;

        first_user::create(&client, applied.settings.production).await
    })?;
    progress.clear();

    let platform = &manifest.platform;
    let console = manifest.console_urls();
    if options.output == Format::Json {
        return output::json(
            &json!({"platform": platform, "host": host, "console": console, "first_user": first_user}),
        );
    }

    output::line(format_args!("{platform} is running on {host}"))?;
    // The other control hosts have not joined yet, so their consoles do not answer.
    let has_tls = manifest.settings.console.tls.is_some();
    let own_spec = manifest.hosts().remove(host);
    let own_address = own_spec.and_then(|spec| HostSpec::console_address(spec.address, has_tls));
    let own_url = own_address.and_then(|own| {
        console
            .iter()
            .find(|url| url.ends_with(&format!("//{own}")))
    });
    if let Some(url) = own_url.or(console.first()) {
        output::line(format_args!("console: {url}"))?;
    }

    if let Some(user) = first_user {
        output::line(format_args!(
            "first user: {}, one-time password: {}",
            user.name, user.one_time_password
        ))?;
    }

    let recovery_key = dujiang_pki::recovery_key_file(context.data());
    if recovery_key.exists() {
        output::line(format_args!(
            "move {} off this host and keep it safe: it opens store backups",
            recovery_key.display()
        ))?;
    }

    output::line(
        "for each other host, run `dujiang token create --host NAME --out NAME.token` here",
    )
}
