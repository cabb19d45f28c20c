//! The evaluator: runs all applicable standards on subjects, and applies waivers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use dujiang_service::isolated;
use dujiang_types::{Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::kinds::{Category, Enforcement, Level, LocalizedText, StandardSpec, WaiverSpec};
use crate::outcome::{Outcome, Score};
use crate::rule::{Rule, Violation};
use crate::subject::{SOURCE_KINDS, Subject};

/// The value of `Finding::standard` for a finding about the input itself, such as a file that cannot be parsed.
const INPUT: &str = "input";
/// The value of `Finding::kind` for a finding about the check as a whole, such as a check that could not run.
const RULEBOOK: &str = "Rulebook";
/// The maximum CPU time for evaluating one of the group's rules on one subject.
const GROUP_TIME_MAX: Duration = Duration::from_secs(5);
const TENANT_TIME_MAX: Duration = Duration::from_millis(200);
const VIOLATIONS_MAX: usize = 100;
const MESSAGE_CHARS_MAX: usize = 500;

/// Everything that resources and files are checked against: the group's standards, the tenants' standards, and the
/// waivers that excuse violations.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Rulebook {
    /// The group's standards by ID.
    pub standards: BTreeMap<String, StandardSpec>,
    /// The tenants' standards by `SCOPE/NAME`.
    pub tenant_standards: BTreeMap<String, StandardSpec>,
    /// The waivers, including expired waivers. The key is `SCOPE/NAME`, or only the name for a waiver in the built-in
    /// project.
    pub waivers: BTreeMap<String, WaiverSpec>,
    /// Set when a tenant's standards are tried on their own. The absence of the group's standards is then not an error.
    #[serde(default)]
    pub is_partial: bool,
}

/// One violation of a standard by a checked resource or file, or an error that prevented such a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StandardFinding)]
pub struct Finding {
    /// The standard's ID, or `input` for a file that cannot be parsed.
    pub standard: String,
    /// How strongly the violated standard is required: `must`, `should` or `may`.
    pub level: Level,
    /// The enforcement of the standard, which determines the effect of this finding.
    pub enforcement: Enforcement,
    /// The kind of the resource or file that was checked, such as `Application` or `Migration`.
    pub kind: String,
    /// The name of the resource or project that was checked.
    pub name: String,
    /// The tenant, project or environment that contains the subject; absent for the platform.
    #[serde(default, skip_serializing_if = "Scope::is_platform")]
    pub scope: Scope,
    /// The team that is responsible for what was checked, and whose scorecard counts the finding.
    pub team: String,
    /// The file that has the defect, if the subject came from one.
    pub file: Option<String>,
    /// The line of the defect in its file, counted from 1.
    pub line: Option<usize>,
    /// The path of the field that has the defect, such as `spec.routes[0]`. Empty if the finding concerns no particular
    /// field.
    pub path: String,
    /// A description of the violation, or of the error that prevented the check, in at most 500 characters.
    pub message: String,
    /// What the team must change to resolve this finding, in English and in Chinese.
    pub remedy: LocalizedText,
    /// Whether this finding reports that the standard's rule could not be evaluated, instead of reporting a violation.
    pub is_error: bool,
    /// True if compliance is unknown: after an error, or for a part that the rule does not understand.
    pub not_examined: bool,
    /// The name of the waiver that covers this finding, if there is one.
    pub waiver: Option<String>,
}

impl Finding {
    /// Creates the finding for a check that could not run at all, with `cause` as its message.
    pub fn unchecked(cause: &str) -> Self {
        input_error(
            &Subject::new(RULEBOOK, "standards", Ok(json!({}))),
            None,
            cause,
        )
    }

    /// Whether this finding says that the check could not run at all; see [`Self::unchecked`].
    pub fn is_unchecked(&self) -> bool {
        self.kind == RULEBOOK
    }

    /// Whether this finding concerns the input and no particular standard, as for a file that cannot be parsed.
    pub fn is_about_input(&self) -> bool {
        self.standard == INPUT
    }

    /// Whether this finding fails a check on a developer's machine. It does unless it is waived, or is mere advice from
    /// a standard of the level `may`.
    pub fn is_violation(&self) -> bool {
        self.waiver.is_none() && (self.is_error || self.level != Level::May)
    }

    /// Whether this finding is not waived, and its standard has at least the given `enforcement`.
    pub fn reaches(&self, enforcement: Enforcement) -> bool {
        self.waiver.is_none() && self.enforcement >= enforcement
    }

    /// Whether this finding stops a release. A finding that is not waived does so if its standard is enforced, or if
    /// the standard is at `warn` and could not be evaluated.
    pub fn is_blocking(&self) -> bool {
        self.reaches(if self.is_error {
            Enforcement::Warn
        } else {
            Enforcement::Enforce
        })
    }

    /// Whether both findings describe the same problem, even if their line numbers differ.
    pub fn is_same(&self, other: &Self) -> bool {
        (&self.standard, &self.file, &self.path, &self.message)
            == (&other.standard, &other.file, &other.path, &other.message)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.file, self.line) {
            (Some(file), Some(line)) => write!(f, "{file}:{line}")?,
            (Some(file), None) => write!(f, "{file}")?,
            (None, _) => write!(f, "{} {}", self.kind, self.name)?,
        }
        write!(f, ": {} [{}]", self.message, self.standard)
    }
}

/// The result of checking resources or files against standards: the counts of outcomes, and the findings.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// The number of checks that were evaluated. A check is one standard applied to one subject.
    pub checks: usize,
    /// The counts of the checks' outcomes. Each unreadable subject also counts once, as not examined.
    pub score: Score,
    /// The IDs of the standards that checked nothing, because the project has no file of their kind, such as a
    /// migration or an OpenAPI document.
    pub without_input: Vec<String>,
    /// Descriptions of facts that the project's files do not reveal, such as transitive dependencies.
    pub gaps: BTreeSet<String>,
    /// The violations and errors that were found, in the order of the checked resources and files.
    pub findings: Vec<Finding>,
    #[serde(skip)]
    pub(crate) marks: Marks,
}

/// The team, category and outcome of each check whose standard is at `warn` or `enforce`. Scorecards are computed from
/// this list.
pub(crate) type Marks = Vec<(String, Category, Outcome)>;

impl Report {
    fn add_input_error(&mut self, finding: Finding) {
        self.score.count(Outcome::NotExamined);
        self.findings.push(finding);
    }

    /// The gaps for a person to read. Gaps with the same reason, as in the modules of a Maven project, become one line.
    pub fn grouped_gaps(&self) -> Vec<String> {
        let mut groups = BTreeMap::<String, Vec<&String>>::new();
        for gap in &self.gaps {
            // Counts and examples differ between files that have the same reason.
            let (_, reason) = gap.split_once(": ").unwrap_or(("", gap));
            let reason = reason.split(", such as").next().unwrap_or_default();
            groups
                .entry(reason.replace(char::is_numeric, ""))
                .or_default()
                .push(gap);
        }

        let summarize = |gaps: Vec<&String>| match gaps.len() - 1 {
            0 => gaps[0].clone(),
            others => format!("{} (and {others} similar)", gaps[0]),
        };
        groups.into_values().map(summarize).collect()
    }

    /// Merges the report of another standards check into this report: adds its counts, and appends its findings and
    /// gaps.
    pub fn append(&mut self, other: Self) {
        self.checks += other.checks;
        self.score.merge(other.score);
        self.without_input.extend(other.without_input);
        self.gaps.extend(other.gaps);
        self.findings.extend(other.findings);
        self.marks.extend(other.marks);
    }
}

impl Rulebook {
    /// Creates a rulebook with only the given standards of a tenant, and without the group's standards or any waivers.
    pub fn of_tenant(tenant_standards: BTreeMap<String, StandardSpec>) -> Self {
        Self {
            tenant_standards,
            is_partial: true,
            ..Self::default()
        }
    }

    /// Checks `subjects` against the standards, with the waivers that are valid at `now`. The call blocks, and never
    /// panics. If the rulebook has none of the group's standards and is not partial, the report contains only an error.
    pub fn check(&self, subjects: &[Subject], now: Timestamp) -> Report {
        let failed = |cause: &str| {
            let mut report = Report::default();
            report.add_input_error(Finding::unchecked(cause));
            report
        };

        if self.standards.is_empty() && !self.is_partial {
            return failed(
                "no standard is published, so nothing can be checked; run `dujiang standards publish`",
            );
        }

        let check_all = || {
            let mut report = Report::default();
            for subject in subjects {
                self.check_subject(subject, now, &mut report);
            }
            report
        };

        isolated(check_all).unwrap_or_else(|| failed("the evaluator failed"))
    }

    /// Checks the subjects of a project's files, and also reports gaps and the standards that found no file to check.
    /// If no standard applies to any file, the report contains an error, because nothing was evaluated.
    pub fn check_project(&self, subjects: &[Subject], now: Timestamp) -> Report {
        let mut report = self.check(subjects, now);
        if report.checks == 0 && report.findings.is_empty() {
            let cause = "no standard applies to any file; expected dujiang.yaml, migrations/*.sql, openapi.yaml, *.cdx.json or resources";
            report.add_input_error(input_error(
                &Subject::new("Project", "files", Ok(json!({}))),
                None,
                cause,
            ));
        }

        report.gaps.extend(subjects.iter().flat_map(Subject::gaps));
        for (id, standard) in &self.standards {
            if SOURCE_KINDS.contains(&standard.scope.as_str())
                && subjects
                    .iter()
                    .all(|subject| subject.kind != standard.scope)
            {
                report.without_input.push(id.clone());
            }
        }

        report
    }

    fn check_subject(&self, subject: &Subject, now: Timestamp, report: &mut Report) {
        let mut input = match &subject.facts {
            Ok(facts) => facts.clone(),
            Err((line, cause)) => {
                return report.add_input_error(input_error(subject, *line, cause));
            }
        };
        input["name"] = json!(subject.name);
        input["zone"] = json!(subject.zone);

        let is_owner = |path: &str| {
            Scope::PLATFORM
                .resolve(path)
                .is_ok_and(|(scope, _)| scope.contains(&subject.owner_scope))
        };
        let own = self
            .tenant_standards
            .iter()
            .filter(|(name, _)| is_owner(name))
            .map(|standard| (standard, true));

        let all = self
            .standards
            .iter()
            .map(|standard| (standard, false))
            .chain(own);
        let converted = serde_json::from_value(input.clone()).unwrap_or(regorus::Value::Undefined);

        for ((id, spec), is_tenants) in all.filter(|((_, standard), _)| {
            standard.scope == subject.kind
                && (standard.zones.is_empty() || standard.zones.contains(&subject.zone))
        }) {
            let limit = if is_tenants {
                TENANT_TIME_MAX
            } else {
                GROUP_TIME_MAX
            };
            let result =
                Rule::compile(&spec.rule).and_then(|rule| rule.evaluate(&input, &converted, limit));
            let covers = |path: &str, spec: &WaiverSpec| {
                spec.standard == *id && now < spec.expires_at && exempts(path, spec, subject)
            };

            let waiver = self
                .waivers
                .iter()
                .find(|(path, waiver)| covers(path, waiver))
                .map(|(name, _)| name.clone());
            let is_error = result.is_err();
            let mut violations = result.unwrap_or_else(|cause| {
                vec![Violation {
                    message: format!("the rule cannot be evaluated: {cause}"),
                    not_examined: true,
                    ..Violation::default()
                }]
            });

            // A field that the build has yet to fill in neither passes nor fails.
            let reported = violations.len();
            violations.retain(|violation| input["undecided_path"] != violation.path);
            let is_partial = input["is_partial"] == true || violations.len() < reported;

            let outcome = outcome_of(&violations, waiver.is_some(), is_partial);
            report.checks += 1;
            report.score.count(outcome);
            if spec.enforcement > Enforcement::Audit {
                report
                    .marks
                    .push((subject.team.clone(), spec.category, outcome));
            }

            let gap = gap_finding(subject, &input, spec).filter(|_| violations.is_empty());
            let violations = violations.iter().take(VIOLATIONS_MAX);
            let found = violations.map(|violation| finding_of(violation, subject, &input, spec));
            report
                .findings
                .extend(found.chain(gap).map(|finding| Finding {
                    standard: id.clone(),
                    level: spec.level,
                    enforcement: spec.enforcement,
                    is_error,
                    waiver: waiver.clone(),
                    ..finding
                }));
        }
    }
}

/// Locates a violation in the file of `subject`, or in the Procfile that has supplied the command.
fn finding_of(
    violation: &Violation,
    subject: &Subject,
    input: &Value,
    standard: &StandardSpec,
) -> Finding {
    let mut finding = Finding {
        remedy: standard.remedy.clone(),
        not_examined: violation.not_examined,
        path: violation.path.chars().take(MESSAGE_CHARS_MAX).collect(),
        ..input_error(subject, None, &violation.message)
    };
    match input["command_file"].as_str() {
        Some(file) if violation.path == "spec.command" => finding.file = Some(file.to_owned()),
        _ => finding.line = violation.line.or_else(|| subject.line_of(&violation.path)),
    }
    finding
}

/// The finding for a subject that was examined only in part. An enforced standard lets no such subject pass, and a
/// library of unknown version passes under no standard.
fn gap_finding(subject: &Subject, input: &Value, standard: &StandardSpec) -> Option<Finding> {
    let is_required = standard.enforcement == Enforcement::Enforce || subject.kind == "Sbom";
    if !is_required || input["is_partial"] != true || input["is_gap_allowed"] == true {
        return None;
    }

    let (english, chinese) = match subject.kind.as_str() {
        "Sbom" | "Licenses" => (
            "Commit a lock file, or put a CycloneDX file named `*.cdx.json` into the project. Maven writes one with `mvn org.cyclonedx:cyclonedx-maven-plugin:makeAggregateBom -DoutputFormat=json -DoutputName=bom.cdx -DoutputDirectory=.`. For a release, name the file in `pipeline.sbom`. Or ask for a waiver.",
            "提交锁文件，或在项目中放入名为 `*.cdx.json` 的 CycloneDX 文件。Maven 可用 `mvn org.cyclonedx:cyclonedx-maven-plugin:makeAggregateBom -DoutputFormat=json -DoutputName=bom.cdx -DoutputDirectory=.` 生成该文件。对于发布包，请在 `pipeline.sbom` 中指定该文件。也可以申请豁免。",
        ),
        "Vulnerabilities" => (
            "List all libraries in a lock file or an SBOM, and supply advisories with `dujiang standards import-osv` or `--osv`. Or ask for a waiver.",
            "在锁文件或 SBOM 中列出所有库，并用 `dujiang standards import-osv` 或 `--osv` 提供漏洞公告。也可以申请豁免。",
        ),
        _ => (
            "Write that part in a form that can be checked, such as plain SQL, or ask for a waiver.",
            "将该部分改写为可检查的形式（如普通 SQL），或申请豁免。",
        ),
    };
    let gap = input["gaps"][0].as_str();
    Some(Finding {
        remedy: LocalizedText {
            en: english.to_owned(),
            zh: chinese.to_owned(),
        },
        ..input_error(subject, None, gap.unwrap_or("a part is not understood"))
    })
}

/// The outcome of one check. A waiver turns a violation into a pass, but never turns "not examined" into a pass.
/// `is_partial` means that the facts omit a part of the subject.
fn outcome_of(violations: &[Violation], is_waived: bool, is_partial: bool) -> Outcome {
    if !is_waived && violations.iter().any(|violation| !violation.not_examined) {
        Outcome::Failed
    } else if is_partial || violations.iter().any(|violation| violation.not_examined) {
        Outcome::NotExamined
    } else {
        Outcome::Passed
    }
}

/// Whether the waiver at `path` names the subject and covers the subject's scope. A waiver of the built-in project also
/// covers subjects that are in no project.
fn exempts(path: &str, waiver: &WaiverSpec, subject: &Subject) -> bool {
    let Ok((project, _)) = Scope::built_in()
        .truncate(ScopeLevel::Project)
        .resolve(path)
    else {
        return false;
    };

    let owner = &subject.owner_scope;
    let is_in_reach =
        project.contains(owner) || project.is_built_in() && owner.level() < ScopeLevel::Project;
    let is_named = waiver.subjects.contains(&subject.name)
        || waiver.subjects.contains(&owner.path_of(&subject.name));

    is_in_reach && is_named
}

fn input_error(subject: &Subject, line: Option<usize>, message: &str) -> Finding {
    Finding {
        standard: INPUT.to_owned(),
        level: Level::Must,
        enforcement: Enforcement::Enforce,
        kind: subject.kind.clone(),
        name: subject.name.clone(),
        scope: subject.owner_scope.clone(),
        team: subject.team.clone(),
        file: subject.file.clone(),
        line,
        path: String::new(),
        message: message.chars().take(MESSAGE_CHARS_MAX).collect(),
        remedy: LocalizedText {
            en: "Correct the input, so that it can be checked.".to_owned(),
            zh: "修正输入，使其可以被检查。".to_owned(),
        },
        is_error: true,
        not_examined: true,
        waiver: None,
    }
}
