//! A standards check together with its unparsed input, in the form in which a server passes the check to the sandbox.

use std::collections::BTreeMap;

use dujiang_api::unit::migration::MigrationSetSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_sbom::osv::Database;
use dujiang_types::Scope;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::dependencies::match_advisories;
use crate::examples::test_examples;
use crate::files::{SourceOptions, parse_files};
use crate::kinds::StandardSpec;
use crate::rulebook::{Finding, Report, Rulebook};
use crate::subject::{PROMOTION, Subject};
use crate::{effective_config, timers};

/// The maximum size of a resource's spec, as JSON, that the group's rules may check outside the sandbox.
const PLAIN_SPEC_BYTES_MAX: usize = 16 << 10;

/// A standards check that may involve a tenant's rules or documents, which are untrusted. [`crate::Budget`] runs the
/// job within limits.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Job {
    /// A job that checks resources or files against the standards of a rulebook.
    Check {
        /// The standards that the inputs must meet, and the waivers that excuse violations.
        rulebook: Rulebook,
        /// The resources and files to check.
        inputs: Vec<Input>,
        /// The known vulnerabilities, if a standard and an input need them.
        #[serde(default)]
        advisories: Database,
        /// The current time, which decides whether a waiver has expired.
        now: Timestamp,
    },
    /// Runs the examples of a standard. Each error becomes a finding.
    Examples {
        /// The standard's name: `NAME` for a standard of the group, or `SCOPE/NAME` for a tenant's standard.
        path: String,
        /// The standard whose examples are run.
        standard: Box<StandardSpec>,
    },
}

/// A resource or release to be checked against standards, with the scope and team that the server knows for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Input {
    /// The scope that contains the resource or release.
    pub scope: Scope,
    /// The team whose scorecard counts the results of this input.
    pub team: String,
    /// The resource or files to check, which are untrusted.
    pub content: Content,
}

/// What a standards check examines for one [`Input`]: a resource, the files of a release, or a release that cannot be
/// read.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Content {
    /// A validated resource, which may contain SQL or an OpenAPI document.
    Resource {
        /// The version of the resource that is checked against the standards.
        document: Box<Document>,
        /// The version of the resource that is currently stored, if there is one.
        old: Option<Box<Document>>,
        /// The zone of the resource's environment.
        zone: String,
    },
    /// The files of a release. If the job also has a resource, the application that the files describe is not checked,
    /// because the resource takes its place.
    Files {
        /// The text of each file, by path.
        files: BTreeMap<String, String>,
        /// Context that the files do not contain, such as the zone and the previous OpenAPI document.
        options: SourceOptions,
    },
    /// What the server knows about a release that is about to enter a stage. No file can supply these facts.
    Promotion {
        /// The name to which waivers refer: the pipeline's name, or the application's name for `dujiang app deploy`.
        name: String,
        /// The zone of the stage's environment.
        zone: String,
        /// The rule's input, such as the recovery drills that the release has passed.
        facts: serde_json::Value,
    },
    /// A release that cannot be read. Every check reports such a release as a finding.
    UnreadableRelease {
        /// The name of the release's pipeline.
        name: String,
        /// Why the release could not be read, for the message of the finding.
        cause: String,
    },
}

impl Input {
    /// Whether the input is a small resource that contains no SQL or document to parse.
    fn is_plain(&self) -> bool {
        let Content::Resource { document, .. } = &self.content else {
            return false;
        };

        document.kind != MigrationSetSpec::KIND
            && document.spec.get("openapi").is_none()
            && document.spec.get("documents").is_none()
            && document.spec.to_string().len() <= PLAIN_SPEC_BYTES_MAX
    }

    fn subjects(&self) -> Vec<Subject> {
        let mut subjects = match &self.content {
            Content::Resource {
                document,
                old,
                zone,
            } => {
                let subjects = Subject::of_resource(document, old.as_deref()).into_iter();
                subjects
                    .map(|subject| Subject {
                        zone: zone.clone(),
                        ..subject
                    })
                    .collect()
            }
            Content::Files { files, options } => parse_files(files, options),
            Content::Promotion { name, zone, facts } => vec![Subject {
                zone: zone.clone(),
                ..Subject::new(PROMOTION, name, Ok(facts.clone()))
            }],
            Content::UnreadableRelease { name, cause } => {
                vec![Subject::unreadable("Release", name, cause.clone())]
            }
        };

        for subject in &mut subjects {
            subject.team.clone_from(&self.team);
            subject.owner_scope.clone_from(&self.scope);
        }
        subjects
    }
}

impl Job {
    /// Whether the job must run in the sandbox subprocess. Only the most common job is exempt, because a subprocess
    /// would slow it down: checking one small resource, with nothing left to parse, against the group's rules.
    pub fn needs_sandbox(&self) -> bool {
        match self {
            Self::Check {
                rulebook, inputs, ..
            } => {
                !rulebook.tenant_standards.is_empty()
                    || inputs.len() > 1
                    || !inputs.iter().all(Input::is_plain)
            }
            Self::Examples { .. } => true,
        }
    }

    /// Runs the job in this process, without any limit on memory.
    pub(crate) fn run(&self) -> Report {
        match self {
            Self::Check {
                rulebook,
                inputs,
                advisories,
                now,
            } => {
                let has_resource = inputs
                    .iter()
                    .any(|input| matches!(input.content, Content::Resource { .. }));
                let mut subjects: Vec<Subject> = inputs.iter().flat_map(Input::subjects).collect();
                if has_resource {
                    timers::replace_described_applications(&mut subjects);
                }
                effective_config::resolve(&mut subjects);
                timers::resolve(&mut subjects);
                match_advisories(&mut subjects, advisories);
                rulebook.check(&subjects, *now)
            }
            Self::Examples { path, standard } => {
                let errors = test_examples(path, standard, path.contains('/'));
                Report {
                    findings: errors
                        .iter()
                        .map(|error| Finding::unchecked(error))
                        .collect(),
                    ..Report::default()
                }
            }
        }
    }
}
