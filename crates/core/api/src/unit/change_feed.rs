//! The `ChangeFeed` kind: the row changes of some tables, for a consumer such as Debezium.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_types::{AppId, DcId, FieldError, FieldErrors, Scope, ScopeLevel, Secret, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::config::attributes_of;
use crate::resource::kind::qualify;
use crate::{AccessClass, AuthzAttributes, Condition, Kind, Object, Reference, ResourceSet};

/// The start of a consumer's user name at its sidecar: `feed.FEED.UNIT`, or `feed.FEED` if there is only one unit.
pub const USER_PREFIX: &str = "feed.";
/// Every feed stores its own copy of each change, and uses database connections.
const FEEDS_PER_APPLICATION_MAX: usize = 4;
/// PostgreSQL's limit for the name of a schema or a table.
const NAME_BYTES_MAX: usize = 63;

/// A stored change feed.
pub type ChangeFeed = Object<ChangeFeedSpec>;

/// Delivers the row changes of some of an application's tables to another application, which runs Debezium.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeFeedSpec {
    /// The application whose database has the tables.
    pub application: AppId,
    /// The application that may read the tables and their changes. It must be in the same environment.
    pub consumer: AppId,
    /// The tables, such as `public.orders`, without quotes. The default schema is `public`.
    pub tables: Vec<String>,
    /// The MiB of unconfirmed changes at which the feed stops in a unit. A tenth of the database's size limit applies if that is less.
    #[serde(default = "default_backlog_mib")]
    pub backlog_mib: u32,
    /// How often the feed was restarted, by unit. Raising a number discards that unit's changes, so the consumer needs a new snapshot.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restarts: BTreeMap<String, u32>,
}

fn default_backlog_mib() -> u32 {
    1_024
}

/// The state of a change feed in a unit, ordered from best to worst.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
pub enum FeedState {
    /// A consumer is connected to the stream of changes.
    Streaming,
    /// Changes are being kept, but no consumer is connected to the stream.
    Disconnected,
    /// The feed cannot be read yet, for the stated reason.
    Pending,
    /// The unit's primary has not reported on the feed.
    #[default]
    Unknown,
    /// The feed cannot continue without a gap, and must be restarted.
    Stopped,
}

/// What a unit's primary has observed about a change feed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FeedReport {
    /// The feed's state in the unit.
    pub state: FeedState,
    /// Why the feed is pending, unknown or stopped.
    pub reason: Option<String>,
    /// The age in seconds of the oldest change that the consumer has not confirmed.
    pub lag_s: Option<u32>,
    /// The size in bytes of the changes that the consumer has not confirmed.
    pub backlog_bytes: Option<u64>,
    /// The backlog in bytes at which the feed stops.
    pub limit_bytes: Option<u64>,
}

/// The observed state of a change feed in all units of its application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ChangeFeedStatus {
    /// The generation of the spec that the conditions describe.
    pub observed_generation: u64,
    /// The worst state of the feed in any unit.
    pub state: FeedState,
    /// The largest lag of any unit, in seconds. Absent unless all units report a lag.
    pub lag_s: Option<u32>,
    /// The last report of each unit, by the unit's name.
    pub units: BTreeMap<String, FeedReport>,
    /// The units in which the feed has started, each with its number of restarts at that time.
    pub started: BTreeMap<String, u32>,
    /// The `Ready` condition, which is true while all units keep their changes for the consumer.
    pub conditions: Vec<Condition>,
}

/// One change feed in one unit, for the hosts of the unit's replicas and for the consumer's sidecars.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedBinding {
    /// The feed's name.
    pub feed: String,
    /// The unit whose changes are delivered.
    pub unit: UnitId,
    /// The feed's declaration. The database has the id of `spec.application` as its name.
    pub spec: ChangeFeedSpec,
    /// The result of [`ChangeFeed::role`].
    pub role: String,
    /// The role's password, which the consumer's program never gets.
    pub password: Secret,
    /// Whether the feed has started in the unit. A database that lacks such a feed must report a stop.
    pub has_started: bool,
    /// The unit's replicas. Only the primary admits the role.
    pub replicas: BTreeMap<DcId, SocketAddr>,
}

impl ChangeFeed {
    /// How often the feed was restarted in the unit with this name.
    pub fn restarts(&self, unit: &str) -> u32 {
        self.spec.restarts.get(unit).copied().unwrap_or_default()
    }

    /// The PostgreSQL role that reads the feed in the unit with this name. The role also identifies the feed in the
    /// database, so a restarted or recreated feed shares nothing with its predecessor.
    pub fn role(&self, unit: &str) -> String {
        let uid = self.metadata.uid.replace('-', "");
        format!("dujiang_feed_{uid}_{}", self.restarts(unit))
    }
}

fn is_table_name(name: &str) -> bool {
    let is_part = |part: &str| {
        (1..=NAME_BYTES_MAX).contains(&part.len())
            && part
                .chars()
                .all(|letter| letter.is_alphanumeric() || "_-".contains(letter))
    };
    name.split_once('.')
        .is_some_and(|(schema, table)| is_part(schema) && is_part(table))
}

impl ChangeFeedSpec {
    fn validate_update(new: &ChangeFeed, old: &Self, errors: &mut FieldErrors) {
        let spec = &new.spec;
        for (field, is_same) in [
            ("spec.application", spec.application == old.application),
            ("spec.consumer", spec.consumer == old.consumer),
            ("spec.tables", spec.tables == old.tables),
        ] {
            errors.require(is_same, field, "cannot change; create another feed");
        }

        for (unit, count) in &old.restarts {
            errors.require(
                new.restarts(unit) >= *count,
                "spec.restarts",
                format!("cannot decrease; keep `{unit}: {count}`"),
            );
        }
    }
}

impl Kind for ChangeFeedSpec {
    type Status = ChangeFeedStatus;

    const KIND: &'static str = "ChangeFeed";
    const PLURAL: &'static str = "changefeeds";
    const SHORT_NAMES: &'static [&'static str] = &["feed", "feeds"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Application", "/spec/application"),
        ("Consumer", "/spec/consumer"),
        ("State", "/status/state"),
        ("Lag seconds", "/status/lag_s"),
    ];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL, Self::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const HOLDS_DATA: bool = true;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> ChangeFeedStatus {
        ChangeFeedStatus::default()
    }

    fn set_defaults(&mut self) {
        let with_schema = |table: &String| {
            let schema = if table.contains('.') { "" } else { "public." };
            format!("{schema}{table}")
        };
        let tables: BTreeSet<String> = self.tables.iter().map(with_schema).collect();
        self.tables = tables.into_iter().collect();
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.application", &mut self.application)?;
        qualify(scope, "spec.consumer", &mut self.consumer)
    }

    fn validate(
        new: &ChangeFeed,
        old: Option<&ChangeFeed>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        errors.length("spec.tables", spec.tables.len(), 1..=256);
        errors.length("spec.restarts", spec.restarts.len(), 0..=1_024);
        errors.range("spec.backlog_mib", spec.backlog_mib, 1..=65_536);
        errors.require(
            spec.tables.iter().all(|table| is_table_name(table)),
            "spec.tables",
            "must be names such as public.orders, of letters, digits, underscores and hyphens",
        );

        if let Some(old) = old {
            Self::validate_update(new, &old.spec, errors);
            return;
        }

        let consumer = others.get::<ApplicationSpec>(spec.consumer.as_str());
        errors.require(
            consumer.is_none_or(|consumer| consumer.spec.workload().has_bindings()),
            "spec.consumer",
            "must run behind a sidecar, not on the SDK",
        );

        let feeds = others.find::<Self>(spec.application.as_str());
        errors.require(
            feeds.iter().filter(|feed| feed.id() != new.id()).count() < FEEDS_PER_APPLICATION_MAX,
            "spec.application",
            "already has 4 change feeds; delete one first",
        );
    }

    fn lookup_keys(feed: &ChangeFeed) -> Vec<String> {
        vec![feed.spec.application.to_string()]
    }

    fn references(feed: &ChangeFeed) -> Vec<Reference> {
        vec![
            Reference::to::<ApplicationSpec>("spec.application", &feed.spec.application),
            Reference::to::<ApplicationSpec>("spec.consumer", &feed.spec.consumer),
        ]
    }

    fn attributes(feed: &ChangeFeed) -> AuthzAttributes {
        attributes_of(feed.spec.application.as_str())
    }
}
