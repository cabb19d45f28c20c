//! Versions of Dujiang, their store formats and new features, and the version skew rule.

use std::ops::RangeInclusive;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The store key of the [`PlatformVersion`] record. The format of that record never changes, so that every version can
/// read it.
pub const PLATFORM_VERSION_KEY: &str = "platform-version";
/// The key under which an agent reports Dujiang's own version, in its map of component versions.
pub const COMPONENT: &str = "dujiang";
/// The field with a stored record's format. Records of the first format omit it.
const FORMAT_FIELD: &str = "$format";
const FIRST_FORMAT: u32 = 1;
const VERSION_LEN_MAX: usize = 64;

/// Converts records between one store format and the types of a build. Each function gets the store key and a JSON object,
/// which may be malformed, and must keep the fields that it does not know.
#[derive(Debug, Clone, Copy)]
pub struct Conversion {
    /// Converts a record from the store format to the form that the build's types deserialize.
    pub decode: fn(&str, &mut Value),
    /// Converts a record from the form that the build's types serialize to the store format.
    pub encode: fn(&str, &mut Value),
}

impl Conversion {
    /// The conversion that changes nothing, for a store format that equals the serialized form of the types.
    pub const NONE: Self = Self {
        decode: |_, _| {},
        encode: |_, _| {},
    };
}

/// The version of an executable, and the store formats that it reads and writes.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    /// The executable's version of Dujiang, as `MAJOR.MINOR.PATCH`, optionally with `-SUFFIX`.
    pub version: &'static str,
    /// The newest store format that this build supports. The build writes this format once the upgrade to the build is
    /// finalized.
    pub format: u32,
    /// Converts records between the newest store format, `format`, and this build's types. It is [`Conversion::NONE`]
    /// if that format equals the serialized form of the types.
    pub newest: Conversion,
    /// The conversion for the previous store format, which the build writes until the upgrade is finalized. `None` if
    /// the build supports only one format.
    pub previous: Option<Conversion>,
}

/// A record or a store has a format that this build lacks.
#[derive(Debug, thiserror::Error)]
#[error("dujiang {version} does not support store format {format}; run the version that wrote it")]
pub struct UnsupportedFormat {
    version: &'static str,
    format: u32,
}

impl Build {
    /// The build that is compiled from these sources. A change to stored records that the last release could not read
    /// must raise `format` and set `previous`.
    pub const RELEASE: Self = Self {
        version: env!("CARGO_PKG_VERSION"),
        format: FIRST_FORMAT,
        newest: Conversion::NONE,
        previous: None,
    };

    /// The version and the supported store formats of this build, as `dujiang version -o json` prints them.
    pub fn info(&self) -> BuildInfo {
        BuildInfo {
            version: self.version.to_owned(),
            formats: self.format - u32::from(self.previous.is_some())..=self.format,
        }
    }

    /// Returns the conversion for a store format, or an error if this build does not support the format.
    pub fn conversion(&self, format: u32) -> Result<Conversion, UnsupportedFormat> {
        let conversion = match self.format.checked_sub(format) {
            Some(0) => Some(self.newest),
            Some(1) => self.previous,
            _ => None,
        };

        conversion.ok_or(UnsupportedFormat {
            version: self.version,
            format,
        })
    }

    /// Converts a stored record, in place, from the format in its `$format` field to the form that this build's types
    /// deserialize.
    pub fn decode(&self, key: &str, record: &mut Value) -> Result<(), UnsupportedFormat> {
        let conversion = self.conversion(format_of(record))?;
        if let Some(fields) = record.as_object_mut() {
            fields.remove(FORMAT_FIELD);
            (conversion.decode)(key, record);
        }
        Ok(())
    }

    /// Converts a serialized record, in place, to the store format `format`. Sets the record's `$format` field unless
    /// that is the first format.
    pub fn encode(
        &self,
        key: &str,
        record: &mut Value,
        format: u32,
    ) -> Result<(), UnsupportedFormat> {
        let conversion = self.conversion(format)?;
        if record.is_object() {
            (conversion.encode)(key, record);
            if format != FIRST_FORMAT {
                record[FORMAT_FIELD] = format.into();
            }
        }
        Ok(())
    }
}

/// Returns the format number of a stored record. If the `$format` field is not a valid number, returns `u32::MAX`,
/// which no build supports.
pub fn format_of(record: &Value) -> u32 {
    record.get(FORMAT_FIELD).map_or(FIRST_FORMAT, |format| {
        u32::deserialize(format).unwrap_or(u32::MAX)
    })
}

/// The version and the store formats of an executable, in the form that it reports to another executable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildInfo {
    /// The executable's version of Dujiang; see [`Build::version`].
    pub version: String,
    /// The store formats that the executable reads and writes.
    pub formats: RangeInclusive<u32>,
}

/// The versions that the platform's hosts may run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlatformVersion {
    /// The version of the installation or of the last finalized upgrade. A rollback returns to this version.
    pub current: String,
    /// The format in which all control servers write records.
    pub format: u32,
    /// The version of an upgrade that is neither finalized nor rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// When the upgrade to `target` completed its last host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub upgraded_at: Option<Timestamp>,
}

/// A feature that the servers or agents of an earlier version would mishandle. The platform refuses the feature during an
/// upgrade from such a version.
///
/// Only adjacent versions meet, so a variant and its checks can be deleted once the variant's version is released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// An earlier agent leaves out the objects that were written after the bucket's backup.
    BucketRestoreBetweenBackups,
    /// An earlier server lacks the workflows, and an earlier agent takes the task for a member's task.
    CacheBackup,
    /// An earlier agent exports telemetry without the tenant.
    ExportTenant,
    /// An earlier server ignores the backup's name, and would restore the application's databases.
    FinalBackupRestore,
    /// An earlier agent does not force row security on the imported tables.
    ImportWithRowSecurity,
    /// An earlier version cannot decode a migration's version above 32 bits.
    LongMigrationVersion,
    /// An earlier server drops the list of these backups, and an earlier agent cannot decode `disposable`.
    MemberBackup,
    /// An earlier server ignores a user's name at the OIDC provider.
    ProviderName,
    /// An earlier server stops a unit whose other region is lost.
    RegionalDefault,
    /// An earlier agent cannot decode the command.
    RestorePrecheck,
    /// An earlier version always names the bucket in the path.
    S3Addressing,
    /// An earlier agent ignores these fields of a template.
    SandboxContents,
    /// An earlier agent knows no script `rewind`.
    ServiceRewind,
    /// An earlier agent cannot decode the task, or the scripts `export` and `session`.
    Sessions,
    /// An earlier agent serves no cache at a member's port.
    SharedCache,
    /// An earlier server chooses a singleton's successor without asking the peers.
    SingletonPromises,
    /// An earlier agent would mix a recovered object store with the old one.
    StoreRecovery,
    /// An earlier agent mounts a volume without a look at the last writer's unfinished writes.
    VolumeTakeover,
}

impl Feature {
    /// The version that introduced the feature, and the feature's name in a refusal.
    fn introduction(self) -> ([u32; 3], &'static str) {
        match self {
            Self::BucketRestoreBetweenBackups => ([0, 3, 0], "a bucket's restore between backups"),
            Self::CacheBackup => ([0, 3, 0], "a backup or restore of a durable cache"),
            Self::ExportTenant => ([0, 3, 0], "a telemetry export's `tenant`"),
            Self::FinalBackupRestore => ([0, 3, 0], "the restore of a final backup"),
            Self::ImportWithRowSecurity => ([0, 3, 0], "the import of a database"),
            Self::LongMigrationVersion => ([0, 3, 0], "a migration's version above 2147483647"),
            Self::MemberBackup => (
                [0, 3, 0],
                "`disposable` or a backup of an application's members",
            ),
            Self::ProviderName => ([0, 3, 0], "`provider_name`"),
            Self::RegionalDefault => ([0, 3, 0], "the default `failure_domain: region`"),
            Self::RestorePrecheck => ([0, 3, 0], "`hooks.reconcile.precheck`"),
            Self::S3Addressing => ([0, 3, 0], "`s3.addressing`"),
            Self::ServiceRewind => ([0, 3, 0], "the script `rewind`"),
            Self::SandboxContents => ([0, 3, 0], "`root_image`, `mounts`, `ports` or `aliases`"),
            Self::Sessions => ([0, 3, 0], "a session with a sandbox"),
            Self::SharedCache => ([0, 3, 0], "a service that serves a durable cache"),
            Self::SingletonPromises => ([0, 3, 0], "a short singleton lease"),
            Self::StoreRecovery => ([0, 3, 0], "the recovery of the object store"),
            Self::VolumeTakeover => ([0, 3, 0], "a volume's quick takeover"),
        }
    }
}

/// A host may still run a version that lacks the feature.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{feature} is not available during an upgrade of the platform; wait until the upgrade is finalized"
)]
pub struct UnavailableFeature {
    feature: &'static str,
}

/// Why a version must not run on the platform.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SkewError {
    #[error("{0:?} is not a version; write MAJOR.MINOR.PATCH")]
    Syntax(String),
    #[error(
        "the upgrade to {0} is not finalized; first run `dujiang platform finalize` or `dujiang platform rollback`"
    )]
    Unfinalized(String),
    #[error("{to} is older than {from}, and a finalized upgrade cannot be rolled back")]
    Downgrade { from: String, to: String },
    #[error("an upgrade from {from} to {to} skips a release; upgrade one minor version at a time")]
    Skipped { from: String, to: String },
    #[error("{to} does not support store format {format}; first upgrade to a version between")]
    Format { to: String, format: u32 },
}

impl PlatformVersion {
    /// The version record of a platform that runs only `build`, with no upgrade in progress.
    pub fn of(build: &Build) -> Self {
        Self {
            current: build.version.to_owned(),
            format: build.format,
            target: None,
            upgraded_at: None,
        }
    }

    /// Whether a host may run this version now.
    pub fn allows(&self, version: &str) -> bool {
        self.current == version || self.target.as_deref() == Some(version)
    }

    /// Fails during an upgrade from a version that lacks `feature`.
    pub fn check_feature(&self, feature: Feature) -> Result<(), UnavailableFeature> {
        let (since, feature) = feature.introduction();
        if self.target.is_none() || parse(&self.current).is_ok_and(|current| current >= since) {
            return Ok(());
        }

        Err(UnavailableFeature { feature })
    }

    /// Checks an upgrade to `version` against the version skew rule: at most two versions run at a time, and the two
    /// are at most one minor release apart. A downgrade is an error.
    pub fn check_upgrade(&self, version: &str) -> Result<(), SkewError> {
        let old = parse(&self.current)?;
        let new = parse(version)?;
        if let Some(target) = self.target.as_ref().filter(|target| *target != version) {
            return Err(SkewError::Unfinalized(target.clone()));
        }

        let from = self.current.clone();
        let to = version.to_owned();
        if new < old {
            return Err(SkewError::Downgrade { from, to });
        }

        match new[0] - old[0] {
            0 if new[1] - old[1] <= 1 => Ok(()),
            1 if new[1] == 0 => Ok(()),
            _ => Err(SkewError::Skipped { from, to }),
        }
    }

    /// Checks that the platform may be upgraded to `build`: its version must pass [`Self::check_upgrade`], and it must
    /// support the platform's current store format.
    pub fn check_build(&self, build: &BuildInfo) -> Result<(), SkewError> {
        self.check_upgrade(&build.version)?;
        if build.formats.contains(&self.format) {
            return Ok(());
        }

        Err(SkewError::Format {
            to: build.version.clone(),
            format: self.format,
        })
    }
}

/// Parses a version into its major, minor and patch numbers. A version that passes is also safe to use as a file name.
pub fn parse(version: &str) -> Result<[u32; 3], SkewError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    let is_safe = version.len() <= VERSION_LEN_MAX && version.bytes().all(is_allowed);

    let release = version.split('-').next().unwrap_or_default();
    let numbers: Option<Vec<u32>> = release.split('.').map(|part| part.parse().ok()).collect();

    match numbers.as_deref() {
        Some(&[major, minor, patch]) if is_safe => Ok([major, minor, patch]),
        _ => Err(SkewError::Syntax(version.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_feature_only_during_an_upgrade_from_a_version_without_it() {
        for (current, target, is_available) in [
            ("0.2.0", None, true),
            ("0.2.7", Some("0.3.0"), false),
            ("0.3.0", Some("0.3.1"), true),
            ("0.3.1", Some("0.4.0"), true),
        ] {
            let platform = PlatformVersion {
                current: current.to_owned(),
                target: target.map(str::to_owned),
                ..PlatformVersion::of(&Build::RELEASE)
            };
            let outcome = platform.check_feature(Feature::CacheBackup);
            assert_eq!(outcome.is_ok(), is_available, "{platform:?}");
        }
    }

    #[test]
    fn allows_only_adjacent_versions() {
        let mut platform = PlatformVersion {
            current: "1.9.3".to_owned(),
            ..PlatformVersion::of(&Build::RELEASE)
        };
        for version in ["1.9.3", "1.9.12-rc.1", "1.10.0", "2.0.4"] {
            assert_eq!(platform.check_upgrade(version), Ok(()));
        }
        for version in [
            "1.9.2",
            "0.10.0",
            "1.11.0",
            "2.1.0",
            "3.0.0",
            "1.10",
            "",
            "1.9.4-/../x",
        ] {
            assert!(platform.check_upgrade(version).is_err(), "{version}");
        }

        platform.target = Some("1.9.4".to_owned());
        assert_eq!(platform.check_upgrade("1.9.4"), Ok(()));
        assert!(platform.check_upgrade("1.9.5").is_err());

        let build = BuildInfo {
            version: "1.9.4".to_owned(),
            formats: platform.format + 1..=platform.format + 2,
        };
        assert!(platform.check_build(&build).is_err());
    }
}
