//! Architecture standards: their resource kinds, and the one evaluator that the CLI, pipelines, admission and the scan
//! share.
//!
//! Files and resources become [`Subject`]s, which are JSON documents of facts. A [`Rulebook`] runs each applicable Rego
//! rule on the subjects. An input that cannot be parsed, or a rule that cannot be evaluated, is reported as a
//! [`Finding`] and never counts as a pass.

mod advisories;
mod cpu_time;
mod dependencies;
mod directory;
mod document_secrets;
mod effective_config;
mod examples;
mod files;
mod flyway;
mod input_error;
mod job;
mod kinds;
mod nacos_export;
mod openapi;
mod outcome;
pub mod positions;
mod project_context;
mod references;
mod resources;
mod rule;
mod rulebook;
mod sandbox;
mod sarif;
mod scheduled;
pub mod scorecard;
mod spring;
mod sql;
mod sql_rows;
mod subject;
mod timers;

pub use advisories::AdvisorySetSpec;
pub use dependencies::{DEPENDENCY_KINDS, match_advisories};
pub use directory::{
    DirectoryError, Files, built_in, read_advisories, read_nacos_export, read_openapi,
    read_project, read_standards, read_uploaded_sources,
};
pub use document_secrets::{Extracted, extract_secrets, first_secret_line, mask_secrets};
pub use dujiang_sbom::osv::Database as Advisories;
pub use examples::test_examples;
pub use files::{SourceOptions, is_dependency_source, subjects_of_files};
pub use job::{Content, Input, Job};
pub use kinds::{
    Category, Enforcement, Level, LocalizedText, StandardSpec, TenantStandardSpec, WaiverSpec,
    WaiverStatus, register,
};
pub use nacos_export::{ExportError, NacosExport};
pub use rulebook::{Finding, Report, Rulebook};
pub use sandbox::{Budget, SandboxError, serve_sandbox};
pub use sarif::sarif;
pub use subject::{RESOURCE_KINDS, Subject};
