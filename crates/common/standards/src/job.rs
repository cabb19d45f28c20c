//! A check with its unparsed input, in the form in which a server hands it to the sandbox.

use std::collections::BTreeMap;

use dujiang_api::migration::MigrationSetSpec;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_sbom::osv::Database;
use dujiang_types::Scope;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::dependencies::match_advisories;
use crate::examples::test_examples;
use crate::files::{SourceOptions, subjects_of_files};
use crate::kinds::StandardSpec;
use crate::rulebook::{Finding, Report, Rulebook};
use crate::subject::Subject;

/// The largest spec on which the group's rules run without a sandbox.
const PLAIN_SPEC_BYTES_MAX: usize = 16 << 10;

/// Work that may involve a tenant's rules or documents. [`crate::Budget`] runs it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Job {
    /// Checks inputs against standards.
    Check {
        /// The standards and waivers.
        rulebook: Rulebook,
        /// What to check.
        inputs: Vec<Input>,
        /// The known vulnerabilities, if a standard and an input need them.
        #[serde(default)]
        advisories: Database,
        /// The time against which waivers expire.
        now: Timestamp,
    },
    /// Runs the examples of a standard. Each error becomes a finding.
    Examples {
        /// The name of one of the group's standards, or `SCOPE/NAME` of a tenant's.
        path: String,
        /// The standard.
        standard: Box<StandardSpec>,
    },
}

/// Something that has subjects, with the attributes that the server knows about it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Input {
    /// The scope that contains it.
    pub scope: Scope,
    /// The team whose scorecard it counts toward.
    pub team: String,
    /// The untrusted part.
    pub content: Content,
}

/// The source of an [`Input`]'s subjects.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Content {
    /// A validated resource, which may contain SQL or an OpenAPI document.
    Resource {
        /// The version to check.
        document: Box<Document>,
        /// The stored version.
        old: Option<Box<Document>>,
        /// The zone of its environment.
        zone: String,
    },
    /// The files of a release. Their application is ignored if the job also has a resource, which then stands for it.
    Files {
        /// Texts by path.
        files: BTreeMap<String, String>,
        /// What the files do not say.
        options: SourceOptions,
    },
    /// A release that cannot be read, which every check reports.
    UnreadableRelease {
        /// The name of its pipeline.
        name: String,
        /// The error message.
        cause: String,
    },
}

impl Input {
    /// Whether it is a small resource without anything left to parse.
    fn is_plain(&self) -> bool {
        let Content::Resource { document, .. } = &self.content else {
            return false;
        };

        document.kind != MigrationSetSpec::KIND
            && document.spec.get("openapi").is_none()
            && document.spec.to_string().len() <= PLAIN_SPEC_BYTES_MAX
    }

    fn subjects(&self, has_resource: bool) -> Vec<Subject> {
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
            Content::Files { files, options } => {
                let mut subjects = subjects_of_files(files, options);
                subjects.retain(|subject| !has_resource || subject.kind != ApplicationSpec::KIND);
                subjects
            }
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
    /// False for the most common job, the group's rules on one plain resource, which a subprocess would slow down.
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
                let mut subjects: Vec<Subject> = inputs
                    .iter()
                    .flat_map(|input| input.subjects(has_resource))
                    .collect();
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
