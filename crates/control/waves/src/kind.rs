//! The kind `Wave`, and the parameters and results of its operations.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::Target;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_api::resource::access_class::AccessClass;
use dujiang_api::resource::kind::Reference;
use dujiang_api::resource::kind::qualify;
use dujiang_api::{Kind, Object, ResourceSet, params};
use dujiang_iaas::kinds::ExternalSystemSpec;
use dujiang_migration::{Break, LoadReport, Mapping, Reconciliation};
use dujiang_types::{AppId, Code, FieldError, FieldErrors, Problem, Scope, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A group of customers that leaves a legacy system together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WaveSpec {
    /// The application that takes over the wave's customers. Immutable.
    pub application: AppId,
    /// The legacy system: an external system whose `backend.legacy_of` names the wave's application. Immutable.
    pub source: String,
    /// The legacy system's identifier for the group of customers, such as the code of a credit union. Immutable.
    pub selector: String,
    /// The rules that convert the legacy system's datasets into the application's records.
    pub mapping: Mapping,
}

/// The stage of a wave's migration, which says whether the legacy system or the application serves the wave.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WavePhase {
    /// The legacy system serves the wave. This is also the phase after an aborted migration.
    #[default]
    Planned,
    /// A `migrate-wave` operation is moving the wave from the legacy system to the application.
    Migrating,
    /// The wave's customers have been migrated, so the application serves them instead of the legacy system.
    Migrated,
    /// A `fall-back` operation is returning the wave from the application to the legacy system.
    FallingBack,
    /// The legacy system serves the wave again, after a fallback.
    Returned,
    /// A restore has made the wave's record and the application disagree. It is unknown which system serves the wave,
    /// and possibly neither does. The wave needs the `recover-wave` operation.
    Interrupted,
    /// A `recover-wave` operation is completing or aborting the wave's interrupted cutover.
    #[serde(rename = "recovering")]
    Resolving,
}

impl WavePhase {
    /// Whether a migration, a fallback or the resolution of an interrupted cutover is in progress in this phase.
    pub(crate) fn is_running(self) -> bool {
        matches!(self, Self::Migrating | Self::FallingBack | Self::Resolving)
    }
}

/// The status of a wave: the phase of its migration, and the names of its latest import and operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaveStatus {
    /// How far the migration has come.
    pub phase: WavePhase,
    /// The name of the wave's latest import in the application.
    #[serde(default)]
    pub import: String,
    /// The name of the wave's latest operation. The operation's result has the progress and the reconciliation breaks.
    #[serde(default)]
    pub operation: String,
    /// Whether the latest import has assumed no convention that the mapping omits. Version 0.2 assumed code page 37.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
}

impl Kind for WaveSpec {
    type Status = WaveStatus;

    const KIND: &'static str = "Wave";
    const PLURAL: &'static str = "waves";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Phase", "/status/phase"),
        ("Application", "/spec/application"),
        ("Source", "/spec/source"),
        ("Selector", "/spec/selector"),
    ];
    const RELATED: &'static [&'static str] = &[
        Self::PLURAL,
        ApplicationSpec::PLURAL,
        ExternalSystemSpec::PLURAL,
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Platform;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];

    fn initial_status(&self, _: Timestamp) -> WaveStatus {
        WaveStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.application", &mut self.application)?;
        qualify(scope, "spec.source", &mut self.source)
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self {
            application,
            source,
            selector,
            mapping,
        } = &new.spec;
        let is_plain = (1..=32).contains(&selector.len())
            && selector
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        errors.require(
            is_plain,
            "spec.selector",
            "must have 1 to 32 letters, digits and '-'",
        );
        errors.check("spec.mapping", mapping.validate());

        if let Some(other) = others.list::<Self>().iter().find(|other| {
            other.spec.selector == *selector
                && (other.spec.source == *source || other.spec.application == *application)
        }) {
            errors.add(
                "spec.selector",
                format!("the wave {} already has it", other.name()),
            );
        }

        if let Some(old) = old {
            errors.require(
                (&old.spec.source, &old.spec.selector, &old.spec.application)
                    == (source, selector, application),
                "spec",
                "only the mapping can change",
            );

            errors.require(
                !old.status.phase.is_running() || old.spec == new.spec,
                "spec.mapping",
                format!("cannot change while {} runs", old.status.operation),
            );
        }
    }

    fn references(wave: &Object<Self>) -> Vec<Reference> {
        vec![
            Reference::to::<ApplicationSpec>("spec.application", &wave.spec.application),
            Reference::to::<ExternalSystemSpec>("spec.source", &wave.spec.source),
        ]
    }

    fn check_deletion(wave: &Object<Self>) -> Result<(), Problem> {
        match wave.status.phase {
            WavePhase::Planned | WavePhase::Returned | WavePhase::Interrupted => Ok(()),
            WavePhase::Migrated => Err(Problem::new(
                Code::Rejected,
                "the wave is migrated, and a fallback needs its record",
            )),
            _ => Err(Problem::new(
                Code::Rejected,
                format!(
                    "{} is running; wait until it has finished",
                    wave.status.operation
                ),
            )),
        }
    }
}

params! {
    /// Cuts a wave over from the legacy system to the application. The operation requires approval, and aborts if the
    /// reconciliation finds an unexplained break.
    MigrateWave = "migrate-wave", |params| Target::new(WaveSpec::PLURAL, &params.wave), {
        /// The name of the wave that is cut over from the legacy system to the application.
        pub wave: String,
        /// The wave's `metadata.uid`. It binds the approval to this wave, and not to a later wave of the same name.
        pub uid: String,
        /// The wave's `metadata.generation`, which binds the approval to one version of the mapping.
        pub generation: u64,
    }
    /// Exports a wave's changes to the legacy system, and routes the wave back to that system. The operation requires
    /// approval.
    FallBack = "fall-back", |params| Target::new(WaveSpec::PLURAL, &params.wave), {
        /// The name of the wave that is routed back to the legacy system.
        pub wave: String,
        /// The wave's `metadata.uid`. It binds the approval to this wave, and not to a later wave of the same name.
        pub uid: String,
        /// The wave's `metadata.generation`, which binds the approval to one version of the mapping.
        pub generation: u64,
    }
    /// Ends an interrupted cutover, so that the system with the wave's latest data serves the wave. The operation
    /// requires approval.
    ResolveWave = "recover-wave", |params| Target::new(WaveSpec::PLURAL, &params.wave), {
        /// The name of the wave whose interrupted cutover is ended.
        pub wave: String,
        /// The wave's `metadata.uid`, which binds the approval to this wave.
        pub uid: String,
        /// The wave's `metadata.generation`, which binds the approval to one version of the wave's spec.
        pub generation: u64,
    }
}

/// The progress and result of a wave's migration or fallback, which the operation records: what was loaded, what the
/// reconciliation found, and how long requests were held.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaveProgress {
    /// The progress text of the running step, as a kind of record and the number processed so far. Empty once the step
    /// has finished.
    pub activity: String,
    /// The position in the legacy system's log up to which everything is reconciled.
    pub reconciled_through: u64,
    /// The numbers of records that the preload has read and loaded.
    pub loaded: LoadReport,
    /// The result of the full reconciliation, or of a delta's reconciliation if that one has failed.
    pub reconciliation: Reconciliation,
    /// The first breaks: differences between the legacy system's data and the application's. Values other than numbers
    /// are withheld, because all staff can read operations.
    pub breaks: Vec<Break>,
    /// When the cutover began to hold the wave's requests, and how long the hold lasted.
    #[serde(flatten)]
    pub hold: RequestHold,
}
