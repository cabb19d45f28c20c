//! Versions of Dujiang, the formats in which they store records, and the version skew rule (ADR 0092).

use std::ops::RangeInclusive;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Store key of the [`PlatformVersion`], whose own format never changes.
pub const PLATFORM_VERSION_KEY: &str = "platform-version";
/// The key of Dujiang's own version among those that an agent reports.
pub const COMPONENT: &str = "dujiang";
/// The field with a stored record's format. Records of the first format omit it.
const FORMAT_FIELD: &str = "$format";
const FIRST_FORMAT: u32 = 1;
const VERSION_LEN_MAX: usize = 64;

/// Converts records between one store format and the types of a build. Each function gets the store key and a JSON object,
/// which may be malformed, and must keep the fields that it does not know.
#[derive(Debug, Clone, Copy)]
pub struct Conversion {
    /// From the store format.
    pub decode: fn(&str, &mut Value),
    /// To the store format.
    pub encode: fn(&str, &mut Value),
}

impl Conversion {
    /// For the format that the types serialize to.
    pub const NONE: Self = Self {
        decode: |_, _| {},
        encode: |_, _| {},
    };
}

/// The version of an executable, and the store formats that it reads and writes.
#[derive(Debug, Clone, Copy)]
pub struct Build {
    /// `MAJOR.MINOR.PATCH`, optionally with `-SUFFIX`.
    pub version: &'static str,
    /// Its newest format, which it writes once its upgrade is finalized.
    pub format: u32,
    /// The conversion of that format.
    pub newest: Conversion,
    /// That of the format before it, which it writes until then.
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
    /// These sources. A change that the last release could not read raises `format` and sets `previous`.
    pub const RELEASE: Self = Self {
        version: env!("CARGO_PKG_VERSION"),
        format: FIRST_FORMAT,
        newest: Conversion::NONE,
        previous: None,
    };

    /// What `dujiang version -o json` prints.
    pub fn info(&self) -> BuildInfo {
        BuildInfo {
            version: self.version.to_owned(),
            formats: self.format - u32::from(self.previous.is_some())..=self.format,
        }
    }

    /// The conversion of a format.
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

    /// Converts a stored record from the format that it names.
    pub fn decode(&self, key: &str, record: &mut Value) -> Result<(), UnsupportedFormat> {
        let conversion = self.conversion(format_of(record))?;
        if let Some(fields) = record.as_object_mut() {
            fields.remove(FORMAT_FIELD);
            (conversion.decode)(key, record);
        }
        Ok(())
    }

    /// Converts a record to `format`, and names that in it.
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

/// The format of a stored record. If that is not a number, it is one that no build supports.
pub fn format_of(record: &Value) -> u32 {
    record.get(FORMAT_FIELD).map_or(FIRST_FORMAT, |format| {
        u32::deserialize(format).unwrap_or(u32::MAX)
    })
}

/// What one executable tells another about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildInfo {
    /// See [`Build::version`].
    pub version: String,
    /// The store formats that it reads and writes.
    pub formats: RangeInclusive<u32>,
}

/// The versions that the platform's hosts may run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlatformVersion {
    /// The version of the installation or of the last finalized upgrade. A rollback returns to it.
    pub current: String,
    /// The format in which all control servers write records.
    pub format: u32,
    /// The version of an upgrade that is neither finalized nor rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// When that upgrade completed its last host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub upgraded_at: Option<Timestamp>,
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
    /// That of a platform which runs only `build`.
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

    /// The version skew rule: at most two versions run at a time, and they are at most one minor release apart.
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

    /// Like [`Self::check_upgrade`], and the build must support the platform's store format.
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

/// The major, minor and patch numbers of a version. A version that has them is also a safe file name.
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
