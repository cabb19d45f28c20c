//! `dujiang platform recover` and `failback`: serving without a region, and returning to it.

use std::collections::BTreeSet;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::operation::{Failback, OperationSpec, RecoverUnits};
use dujiang_api::status::Status;
use dujiang_api::status::regions::{RegionCost, RiskSubject};
use dujiang_types::{Failure, HostId, RegionId};

use crate::context::Context;
use crate::operations::{self, StartOptions};

#[derive(Debug, clap::Args)]
pub(super) struct RecoverArgs {
    /// The lost region
    #[arg(long)]
    region: RegionId,
    /// Also restore all buckets and volumes from their last backups [default: they wait for the region]
    #[arg(long)]
    restore_files: bool,
    #[command(flatten)]
    options: StartOptions,
}

#[derive(Debug, clap::Args)]
pub(super) struct FailbackArgs {
    /// Only the units whose spec.home is in this region [default: all]
    #[arg(long)]
    region: Option<RegionId>,
    #[command(flatten)]
    options: StartOptions,
}

pub(super) fn recover(
    RecoverArgs {
        region,
        restore_files,
        options,
    }: &RecoverArgs,
    context: &Context,
) -> Result<(), Failure> {
    let client = context.client()?.unscoped();

    let mut data_centers =
        context.block_on(async { Ok(client.resources::<DataCenterSpec>().list(None).await?) })?;
    let regions: BTreeSet<&str> = data_centers
        .iter()
        .map(|dc| dc.spec.region.as_str())
        .collect();
    if !regions.contains(region.as_str()) {
        let regions = Vec::from_iter(regions).join(", ");
        return Err(Failure::usage(format!(
            "the region {region} does not exist; the regions are {regions}"
        )));
    }
    data_centers.retain(|dc| dc.spec.region == *region);

    let (hosts, services) = context.block_on(async {
        let Status {
            mut hosts,
            mut region_risks,
            ..
        } = client.platform_status().await?;
        region_risks.retain(|risk| {
            (&risk.region, risk.subject, risk.cost)
                == (region, RiskSubject::Service, RegionCost::LastWrites)
        });
        let services = region_risks.iter().flat_map(|risk| risk.id.parse());

        hosts.retain(|_, host| {
            !host.reporting && data_centers.iter().any(|dc| dc.id() == host.dc.as_str())
        });
        Ok((
            hosts.into_keys().collect::<BTreeSet<HostId>>(),
            services.collect(),
        ))
    })?;
    if hosts.is_empty() {
        return Err(
            Failure::rejected(format!("no host in the region {region} is unreachable"))
                .hint("see `dujiang status`"),
        );
    }

    let spec = OperationSpec::new(&RecoverUnits {
        hosts,
        services,
        restore_files: *restore_files,
    });
    operations::start_with(&context.client()?.unscoped(), &spec, options, context)
}

pub(super) fn fail_back(args: &FailbackArgs, context: &Context) -> Result<(), Failure> {
    let spec = OperationSpec::new(&Failback {
        region: args.region.clone(),
    });
    let client = context.client()?.unscoped();

    // The control plane can be without a leader while the returning members join the store.
    context.block_on(async {
        operations::wait_for_leader(&client, &spec).await;
        Ok::<(), Failure>(())
    })?;

    operations::start_with(&client, &spec, &args.options, context)
}
