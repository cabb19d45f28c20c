//! `dujiang standards`: checks projects, tests and publishes standards, and shows scorecards.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::Kind;
use dujiang_client::{Client, Method};
use dujiang_standards::scorecard::Scorecard;
use dujiang_standards::{
    Advisories, AdvisorySetSpec, Enforcement, Finding, Level, Rulebook, SourceOptions,
    StandardSpec, TenantStandardSpec, WaiverSpec, built_in, match_advisories, read_advisories,
    read_nacos_export, read_openapi, read_project, read_standards, sarif, subjects_of_files,
    test_examples,
};
use dujiang_types::{Failure, parse_duration};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::app::project;
use crate::context::Context;
use crate::edit::{self, edit, existing};
use crate::output::{self, Format, Paint};
use crate::provision::awaits_approval;
use crate::table::Table;

const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Check a project against the architecture standards, or manage them
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang get standards` lists the published ones, and `dujiang get waivers` the exceptions.

Examples:
  dujiang standards check hello
  dujiang standards scorecard")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Check the files of a directory; exits with 1 on a violation, and with 2 if an input is unreadable
    #[command(
        after_help = "Examples:\n  dujiang standards check hello\n  dujiang standards check hello --published -o sarif"
    )]
    Check(CheckArgs),
    /// Run the examples of one standard's directory, or of a directory of standards
    #[command(after_help = "Example:\n  dujiang standards test standards")]
    Test {
        /// The directory of one standard, or a directory of standards
        dir: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Publish standards from a directory, and show what they find; a new or changed rule starts at audit
    ///
    /// With a scope, they apply to that tenant, project or environment instead of the group.
    #[command(after_help = "Example:\n  dujiang standards publish standards --dry-run")]
    Publish {
        /// The directory of one standard, or a directory of standards
        dir: PathBuf,

        /// Only show what they would find
        #[arg(long)]
        dry_run: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Import known vulnerabilities from OSV records, in place of the earlier ones of their ecosystems
    #[command(after_help = "\
The directory holds the unpacked all.zip that osv.dev publishes for crates.io, Maven, npm or PyPI.
`dujiang standards check --osv DIR` uses it without a platform.

Example:
  dujiang standards import-osv osv")]
    ImportOsv {
        /// The directory with the OSV records
        dir: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Change what a violation causes, one step at a time
    #[command(after_help = "Example:\n  dujiang standards set app-owner enforce")]
    Set {
        /// The standard
        standard: String,
        /// The standard's new enforcement level
        #[arg(value_parser = ["audit", "warn", "enforce"])]
        enforcement: String,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Request a temporary exception, which another user must approve
    #[command(
        after_help = "Example:\n  dujiang standards waive app-owner hello --expires-in 30d --reason reorganization"
    )]
    Waive {
        /// The standard
        standard: String,
        /// The exempt resources and pipelines
        #[arg(required = true)]
        subjects: Vec<String>,
        /// Why the subjects cannot comply yet
        #[arg(long)]
        reason: String,
        /// How long the waiver lasts, at most a year
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        expires_in: Duration,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Scan what runs, and show each team's score with its findings
    #[command(after_help = "Example:\n  dujiang standards scorecard")]
    Scorecard {
        /// Show only this team's scorecard
        team: Option<String>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

#[derive(Debug, clap::Args)]
struct CheckArgs {
    /// The project directory to check
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Use the standards in this directory [default: those that this program ships]
    #[arg(long, value_name = "DIR")]
    standards: Option<PathBuf>,
    /// Use the platform's standards and waivers
    #[arg(long, conflicts_with = "standards")]
    published: bool,
    /// Use the OSV records in this directory [default: with --published, those that the platform has]
    #[arg(long, value_name = "DIR")]
    osv: Option<PathBuf>,
    /// The zone in which the project will run
    #[arg(long, default_value = "internal", value_parser = ["dev-test", "dmz", "internal"])]
    zone: String,
    /// The OpenAPI document that consumers use, for detecting breaking changes
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Also check this Nacos export, a ZIP archive or a directory
    #[arg(long, value_name = "EXPORT")]
    nacos: Option<PathBuf>,
    /// Exit with 1 unless this share of all checks passes; a check that is not examined does not pass
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=100))]
    min_score: u32,
    /// The language of the remedies
    #[arg(long, default_value = "en", value_parser = ["en", "zh"])]
    language: String,
    /// Output format
    #[arg(short, long, default_value = "text", value_parser = ["text", "json", "sarif"])]
    output: String,
}

/// Runs a `dujiang standards` subcommand, such as checking a project, publishing standards, requesting a waiver or
/// showing scorecards.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::Check(args) => check(args, context),
        Command::ImportOsv { dir, output } => {
            context.block_on(import_osv(&context.client()?.unscoped(), dir, *output))
        }
        Command::Test { dir, output } => test(dir, *output),
        Command::Publish {
            dir,
            dry_run,
            output,
        } => context.block_on(async {
            let client = context.client()?;
            let plural = if client.scope().is_platform() {
                StandardSpec::PLURAL
            } else {
                TenantStandardSpec::PLURAL
            };

            let mut responses = Vec::new();
            for (name, spec) in read_standards(dir).map_err(Failure::usage)? {
                responses.push(publish(&client, plural, &name, spec, *dry_run, *output).await?);
            }

            if *output == Format::Json {
                output::json(&responses)
            } else {
                Ok(())
            }
        }),
        Command::Set {
            standard,
            enforcement,
            output,
        } => context.block_on(async {
            let client = context.client()?;
            let enforcement = serde_json::from_value(json!(enforcement)).unwrap_or_default();
            if standard.contains('/') || !client.scope().is_platform() {
                let change = |old| {
                    Ok(TenantStandardSpec(StandardSpec {
                        enforcement,
                        ..existing::<TenantStandardSpec>(old, standard)?.spec.0
                    }))
                };
                return edit::print::<TenantStandardSpec>(
                    edit(&client, standard, change).await?,
                    *output,
                );
            }

            let change = |old| {
                Ok(StandardSpec {
                    enforcement,
                    ..existing::<StandardSpec>(old, standard)?.spec
                })
            };
            edit::print::<StandardSpec>(edit(&client, standard, change).await?, *output)
        }),
        Command::Waive {
            standard,
            subjects,
            reason,
            expires_in,
            output,
        } => {
            let expires_at = Timestamp::now()
                .checked_add(*expires_in)
                .map_err(|_| Failure::usage("--expires-in is too long"))?;
            let spec = WaiverSpec {
                standard: standard.clone(),
                subjects: subjects.clone(),
                reason: reason.clone(),
                expires_at,
            };

            let name = format!(
                "{:.63}",
                format!("{standard}-{}", subjects[0]).replace('/', "-")
            );
            edit::print::<WaiverSpec>(
                context.block_on(edit(&context.client()?, name.trim_end_matches('-'), |_| {
                    Ok(spec.clone())
                }))?,
                *output,
            )
        }
        Command::Scorecard { team, output } => scorecard(team.as_deref(), *output, context),
    }
}

async fn published(client: &Client) -> Result<Rulebook, Failure> {
    let waivers = match client.resources::<WaiverSpec>().list(None).await {
        // A tenant's users cannot read the waivers.
        Err(error) if error.status() == Some(403) => Vec::new(),
        waivers => waivers?,
    };
    Ok(Rulebook {
        standards: client
            .resources::<StandardSpec>()
            .list(None)
            .await?
            .into_iter()
            .map(|standard| (standard.metadata.name, standard.spec))
            .collect(),
        tenant_standards: client
            .resources::<TenantStandardSpec>()
            .list(None)
            .await?
            .into_iter()
            .map(|standard| (standard.scope().path_of(standard.name()), standard.spec.0))
            .collect(),
        waivers: waivers
            .into_iter()
            .map(|waiver| (waiver.path(), waiver.spec))
            .collect(),
        is_partial: false,
    })
}

/// Uploads the OSV advisories in `dir` to the platform, and then deletes the earlier advisories of the same ecosystems.
/// The earlier import thus stays in force until the new import is complete.
async fn import_osv(client: &Client, dir: &Path, format: Format) -> Result<(), Failure> {
    let sets = AdvisorySetSpec::split(
        &read_advisories(dir).map_err(Failure::usage)?,
        Timestamp::now(),
    );
    let earlier = client.resources::<AdvisorySetSpec>().list(None).await?;
    let stored = client.dynamic(AdvisorySetSpec::PLURAL);

    let mut imported = BTreeMap::<&str, usize>::new();
    for (name, spec) in &sets {
        stored.put(name, &json!({"spec": spec}), None).await?;
        *imported.entry(&spec.ecosystem).or_default() += spec.entries.lines().count();
    }

    let mut awaiting = Vec::new();
    for set in earlier
        .iter()
        .filter(|set| imported.contains_key(set.spec.ecosystem.as_str()))
    {
        let response = stored.delete(set.name(), None).await?;
        awaiting.extend(
            response
                .filter(awaits_approval)
                .map(|operation| operation["metadata"]["name"].clone()),
        );
    }

    if format == Format::Json {
        return output::json(&json!({"imported": imported, "awaiting_approval": awaiting}));
    }
    for (ecosystem, count) in imported {
        output::line(format_args!("{ecosystem}: {count} advisories imported"))?;
    }
    for operation in awaiting.iter().filter_map(Value::as_str) {
        output::line(format_args!(
            "an earlier part stays until another user runs `dujiang approve {operation}`"
        ))?;
    }
    Ok(())
}

fn advisories(args: &CheckArgs, context: &Context) -> Result<Advisories, Failure> {
    match &args.osv {
        Some(dir) => read_advisories(dir).map_err(Failure::usage),
        None if args.published => {
            let client = context.client()?.unscoped();
            let stored = context.call(client.resources::<AdvisorySetSpec>().list(None))?;
            let sets: Vec<&AdvisorySetSpec> = stored.iter().map(|set| &set.spec).collect();
            Ok(AdvisorySetSpec::join(&sets))
        }
        None => Ok(Advisories::default()),
    }
}

fn check(args: &CheckArgs, context: &Context) -> Result<(), Failure> {
    let rulebook = match &args.standards {
        _ if args.published => context.block_on(published(&context.client()?.unscoped()))?,
        Some(dir) => Rulebook {
            standards: read_standards(dir).map_err(Failure::usage)?,
            ..Rulebook::default()
        },
        None => Rulebook {
            standards: built_in(),
            ..Rulebook::default()
        },
    };

    let previous_openapi = args
        .baseline
        .as_ref()
        .map(|path| read_openapi(path).map_err(Failure::usage))
        .transpose()?;
    let declared = project::read_all(&args.dir)
        .ok()
        .and_then(|mut applications| applications.pop()?.environment);
    let environment = Some(declared.unwrap_or(context.selected()?.scope));
    let options = SourceOptions {
        zone: Some(args.zone.clone()),
        previous_openapi,
        environment,
        ..SourceOptions::default()
    };

    let mut files = read_project(&args.dir).map_err(Failure::usage)?;
    if let Some(path) = &args.nacos {
        let path = path.canonicalize().map_err(Failure::file("read", path))?;
        files.extend(read_nacos_export(&path, &path.to_string_lossy()).map_err(Failure::usage)?);
    }

    let mut subjects = subjects_of_files(&files, &options);
    match_advisories(&mut subjects, &advisories(args, context)?);
    let mut report = rulebook.check_project(&subjects, Timestamp::now());
    if args.dir != Path::new(".") {
        for file in report
            .findings
            .iter_mut()
            .filter_map(|finding| finding.file.as_mut())
        {
            *file = args.dir.join(&file).display().to_string();
        }
    }

    match args.output.as_str() {
        "json" => output::json(&report)?,
        "sarif" => output::json(&sarif(&rulebook, &report))?,
        _ => {
            report
                .findings
                .iter()
                .try_for_each(|finding| print_finding(finding, args.language == "zh"))?;
            for gap in report.grouped_gaps() {
                output::line(format_args!("not examined: {gap}"))?;
            }
            if !report.without_input.is_empty() {
                output::line(format_args!(
                    "no input for: {}",
                    report.without_input.join(", ")
                ))?;
            }
            output::line(format_args!("{}", report.score))?;
        }
    }

    if report.findings.iter().any(Finding::is_about_input) {
        Err(Failure::silent(2))
    } else if report.findings.iter().any(Finding::is_violation) {
        Err(Failure::silent(1))
    } else if report.score.percent().unwrap_or_default() < args.min_score {
        Err(Failure::failed(format!(
            "fewer than {} % of the checks passed",
            args.min_score
        ))
        .hint("supply what was not examined, such as the built JAR, --nacos or --osv"))
    } else {
        Ok(())
    }
}

fn print_finding(finding: &Finding, is_chinese: bool) -> Result<(), Failure> {
    let paint = Paint::stdout();
    let label = match (&finding.waiver, finding.level) {
        (Some(waiver), _) => {
            return output::line(format_args!(
                "{} {finding} ({waiver})",
                paint.cyan("waived:")
            ));
        }
        _ if finding.not_examined => paint.red("not examined:"),
        (_, Level::Must) => paint.red("must:"),
        (_, Level::Should) => paint.yellow("should:"),
        (_, Level::May) => paint.cyan("may:"),
    };

    output::line(format_args!(
        "{label} {finding}\n  {}",
        if is_chinese {
            &finding.remedy.zh
        } else {
            &finding.remedy.en
        }
    ))
}

fn test(dir: &Path, format: Format) -> Result<(), Failure> {
    let standards = read_standards(dir).map_err(Failure::usage)?;
    let errors: BTreeMap<_, _> = standards
        .iter()
        .map(|(id, spec)| (id, test_examples(id, spec, false)))
        .collect();
    let failed = errors.values().filter(|errors| !errors.is_empty()).count();

    if format == Format::Json {
        output::json(&errors)?;
    } else {
        errors.iter().try_for_each(|(id, errors)| {
            errors
                .iter()
                .try_for_each(|error| output::line(format_args!("{id}: {error}")))
        })?;
        output::line(format_args!(
            "{} standards passed, {failed} failed",
            standards.len() - failed
        ))?;
    }

    if failed == 0 {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}

async fn publish(
    client: &Client,
    plural: &str,
    name: &str,
    mut spec: StandardSpec,
    dry_run: bool,
    format: Format,
) -> Result<Value, Failure> {
    let old = client
        .dynamic(plural)
        .get_opt(name)
        .await?
        .and_then(|mut old| serde_json::from_value::<StandardSpec>(old["spec"].take()).ok());
    spec.enforcement = old
        .filter(|old| old.has_same_rule(&spec))
        .map_or(Enforcement::Audit, |old| old.enforcement);

    let request = client
        .request(Method::PUT, &format!("/v1/{plural}/{name}"))
        .query("dry_run", dry_run.to_string());
    let response: Value = request.body(&json!({"spec": spec})).json().await?;
    if format == Format::Table {
        let outcome = match response["kind"] == "Operation" {
            _ if dry_run => "would be published",
            true => "awaits approval to be published",
            false => "is published",
        };
        output::line(format_args!(
            "{name} version {} {outcome} at {}",
            spec.version,
            json!(spec.enforcement).as_str().unwrap_or_default()
        ))?;
    }

    Ok(response)
}

fn scorecard(team: Option<&str>, format: Format, context: &Context) -> Result<(), Failure> {
    let mut teams: BTreeMap<String, Scorecard> = context.call(
        context
            .client()?
            .request(Method::GET, "/v1/compliance")
            .timeout(SCAN_TIMEOUT)
            .json(),
    )?;
    teams.retain(|name, _| team.is_none_or(|team| team == name));
    if teams.is_empty()
        && let Some(team) = team
    {
        return Err(Failure::failed(format!("no resource belongs to {team}")));
    }
    if format == Format::Json {
        return output::json(&teams);
    }

    let mut table = Table::new(&[
        "TEAM",
        "SCORE",
        "PASSED",
        "FAILED",
        "NOT EXAMINED",
        "FINDINGS",
    ]);
    for (
        team,
        Scorecard {
            total, findings, ..
        },
    ) in &teams
    {
        let score = total
            .percent()
            .map_or_else(|| "-".to_owned(), |percent| format!("{percent} %"));
        table.row(
            [
                team.clone(),
                score,
                total.passed.to_string(),
                total.failed.to_string(),
                total.not_examined.to_string(),
                findings.len().to_string(),
            ]
            .map(Into::into),
        );
    }

    table.print()?;
    teams
        .values()
        .flat_map(|team| &team.findings)
        .try_for_each(|finding| print_finding(finding, false))
}
