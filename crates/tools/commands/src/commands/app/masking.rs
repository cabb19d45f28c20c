//! `dujiang app masking`: compares an application's masking policy with its columns.

use dujiang_api::Kind as _;
use dujiang_api::resource::API_VERSION;
use dujiang_database::masking::{MaskingCoverage, MaskingPolicySpec};
use dujiang_types::{AppId, Failure, ScopeLevel};
use serde_json::json;

use crate::context::Context;
use crate::output::{self, Format};
use crate::scopes;

/// List the columns that have no masking rule, or print a policy to complete
///
/// `dujiang app restore --into` masks the data that it copies into the dev/test zone, and needs a rule for every column.
/// Without --template, the command fails if a rule is missing or does not suit its column.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang app masking shop
  dujiang app masking shop --template > masking.yaml")]
pub(super) struct MaskingArgs {
    /// The application whose data is copied
    #[arg(value_name = "APPLICATION")]
    name: AppId,
    /// Print the policy for `dujiang apply`, with `undecided` for each column that has no rule
    #[arg(long)]
    template: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn run(args: &MaskingArgs, context: &Context) -> Result<(), Failure> {
    let name = &args.name;
    let coverage: MaskingCoverage = context.get(&format!("/v1/applications/{name}/masking"))?;

    if args.template {
        let scope = scopes::at_level(context.client()?.scope(), ScopeLevel::Environment)?;
        let document = json!({
            "apiVersion": API_VERSION,
            "kind": MaskingPolicySpec::KIND,
            "metadata": {"name": name, "scope": scope},
            "spec": coverage.policy,
        });
        if args.output == Format::Json {
            return output::json(&document);
        }

        output::line(
            "# Replace each `undecided` by keep, scramble, year, nullify or constant:VALUE.",
        )?;
        return output::yaml(&document);
    }

    if args.output == Format::Json {
        output::json(&coverage)?;
    } else if coverage.problems.is_empty() {
        output::line(format_args!("every column of {name} has a masking rule"))?;
    } else {
        coverage.problems.iter().try_for_each(output::line)?;
    }

    if coverage.problems.is_empty() {
        return Ok(());
    }
    Err(
        Failure::failed(format!("{name} cannot be copied into the dev/test zone"))
            .hint("add --template, complete the rules, and apply them with `dujiang apply -f`"),
    )
}
