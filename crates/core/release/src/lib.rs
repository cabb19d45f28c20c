//! The model of delivery: projects, pipelines, releases, canary analysis and delivery metrics. It performs no I/O.

pub mod analysis;
pub mod applications;
pub mod build;
pub mod dora;
pub mod drill;
pub mod front_end;
pub mod java;
pub mod job;
pub mod migrations;
pub mod mirror;
pub mod openapi;
pub mod operation;
pub mod pipeline;
pub mod procfile;
pub mod project;
pub mod release;
pub mod rollout;
pub mod root_image;

/// Registers the kinds of delivery. Each kind comes after the kinds to which it refers.
pub fn register(registry: &mut dujiang_api::Registry) {
    registry.register::<rollout::RolloutSpec>();
    registry.register::<release::RegistrySpec>();
    registry.register::<mirror::PackageMirrorSpec>();
    registry.register::<pipeline::PipelineSpec>();
    registry.register::<pipeline::PipelineSecretSpec>();
    registry.register::<release::ReleaseSpec>();
    registry.register::<release::FreezeWindowSpec>();
}
