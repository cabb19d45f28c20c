//! The kind `Wave`, and the parameters and results of its operations.

use dujiang_api::access_class::AccessClass;
use dujiang_api::cutover::RequestHold;
use dujiang_api::kind::Reference;
use dujiang_api::kind::qualify;
use dujiang_api::operation::Target;
use dujiang_api::platform::ApplicationSpec;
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
    /// The application that takes them over. Immutable.
    pub application: AppId,
    /// The external system whose `backend.legacy_of` names that application. Immutable.
    pub source: String,
    /// The group, in the legacy system's terms, such as the code of a credit union. Immutable.
    pub selector: String,
    /// How its datasets become the application's records.
    pub mapping: Mapping,
}

/// Which system serves a wave.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WavePhase {
    /// The legacy system; also after an aborted migration.
    #[default]
    Planned,
    /// A migration is running.
    Migrating,
    /// The application.
    Migrated,
    /// A fallback is running.
    FallingBack,
    /// The legacy system again.
    Returned,
    /// Unknown, and possibly neither: a restore has made the record and the application disagree. It needs a recovery.
    Interrupted,
    /// That recovery is running.
    Recovering,
}

impl WavePhase {
    /// Whether an operation is changing which system serves.
    pub(crate) fn is_running(self) -> bool {
        matches!(self, Self::Migrating | Self::FallingBack | Self::Recovering)
    }
}

/// The status of a wave.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WaveStatus {
    /// How far the migration has come.
    pub phase: WavePhase,
    /// The name of its latest import in the application.
    #[serde(default)]
    pub import: String,
    /// Its latest operation, whose result has the progress and the breaks.
    #[serde(default)]
    pub operation: String,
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
    /// Cuts a wave over to its application. It requires approval, and an unexplained break aborts it.
    MigrateWave = "migrate-wave", |params| Target::new(WaveSpec::PLURAL, &params.wave), {
        /// The name of the wave.
        pub wave: String,
        /// Its `metadata.uid`, which binds the approval to this wave and not to a later one of the same name.
        pub uid: String,
        /// Its `metadata.generation`, which binds the approval to one mapping.
        pub generation: u64,
    }
    /// Exports a wave's changes to the legacy system, and routes it back. It requires approval.
    FallBack = "fall-back", |params| Target::new(WaveSpec::PLURAL, &params.wave), {
        /// The name of the wave.
        pub wave: String,
        /// Its `metadata.uid`, which binds the approval to this wave and not to a later one of the same name.
        pub uid: String,
        /// Its `metadata.generation`, which binds the approval to one mapping.
        pub generation: u64,
    }
    /// Gives an interrupted wave to the system that has its latest data. It requires approval.
    RecoverWave = "recover-wave", |params| Target::new(WaveSpec::PLURAL, &params.wave), {
        /// The name of the wave.
        pub wave: String,
        /// Its `metadata.uid`.
        pub uid: String,
        /// Its `metadata.generation`.
        pub generation: u64,
    }
}

/// The result of a wave's operation.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaveProgress {
    /// What the current step is working on.
    pub activity: String,
    /// The position in the legacy system's log up to which everything is reconciled.
    pub reconciled_through: u64,
    /// The preload.
    pub loaded: LoadReport,
    /// The full reconciliation, or the delta's if that has failed.
    pub reconciliation: Reconciliation,
    /// The first breaks. Values other than numbers are withheld, because all staff can read operations.
    pub breaks: Vec<Break>,
    /// For how long requests were held.
    #[serde(flatten)]
    pub hold: RequestHold,
}
