//! What an application declares about its databases: locale, extensions, roles and size limit.

use std::collections::BTreeSet;
use std::fmt;

use dujiang_types::validation::{FieldErrors, join};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::postgres::durability::Durability;
use crate::postgres::extensions::TRUSTED;

const RESERVED_ROLES: [&str; 2] = ["none", "public"];
const RESERVED_ROLE_PREFIXES: [&str; 2] = ["dujiang", "pg_"];
const ROLES_MAX: usize = 32;
/// The longest role or locale name, in bytes. PostgreSQL truncates longer identifiers.
const NAME_BYTES_MAX: usize = 63;
/// The size limit of a tenant's new database that declares none, in MiB.
pub const SIZE_MIB_DEFAULT: u32 = 1024;
/// The smallest size limit of a database, in MiB. PostgreSQL's own catalogs take about 30 MiB.
const SIZE_MIB_MIN: u32 = 64;

/// The options that apply to every database of an application, such as the locale, extensions, roles and size limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseOptions {
    /// The ICU locale by which text is sorted, such as `zh-CN`. Default: by code point. Cannot change once a database exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    /// The character type (`LC_CTYPE`), which defines letters and their case. Default: `C.UTF-8`. Cannot change once a database exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ctype: Option<CharacterType>,
    /// The durability with which the application's database is created. Default: `synchronous`, which needs two data centers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// Trusted extensions to install in schema `public`. Removing an entry does not drop the extension.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub extensions: BTreeSet<String>,
    /// Roles without login, to which the application can grant privileges and switch. Removing an entry does not drop the role.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub roles: BTreeSet<String>,
    /// The size limit of each unit's database, in MiB. A tenant's new database gets 1024. Omitting the field keeps a tenant's limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u32>,
    /// Lets the application read from standbys through `DATABASE_STANDBY_URL`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyOptions>,
}

/// How an application reads from the standbys of its databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StandbyOptions {
    /// How far a standby may be behind its primary when a transaction starts, from 5 to 3600 seconds.
    pub max_lag_s: u32,
}

/// The character type of a database. The encoding is UTF-8 with either type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum CharacterType {
    /// Functions such as `upper` know all Unicode letters.
    #[default]
    #[serde(rename = "C.UTF-8")]
    Unicode,
    /// Functions such as `upper` know only ASCII letters.
    C,
}

/// A new database is synchronous, but has no second data center for a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a database in one data center has no standby; add a data center, or set `database.durability` to `asynchronous` and accept that only backups survive the loss of its host"
)]
pub struct NoStandby;

impl DatabaseOptions {
    /// Whether the application declares no option for its databases.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The durability of a new database: the declared durability, or else synchronous.
    pub fn initial_durability(&self) -> Durability {
        self.durability.unwrap_or(Durability::Synchronous)
    }

    /// Checks that a database with these options can be created in `count` data centers.
    ///
    /// # Errors
    /// If there is only one data center, and the options do not accept asynchronous durability.
    pub fn check_data_centers(&self, count: usize) -> Result<(), NoStandby> {
        if count == 1 && self.initial_durability() == Durability::Synchronous {
            return Err(NoStandby);
        }

        Ok(())
    }

    /// The options of `initdb` that select the encoding and the locale. None of them needs a locale package on the host.
    pub fn initdb_args(&self) -> Vec<&str> {
        let ctype = match self.ctype.unwrap_or_default() {
            CharacterType::Unicode => "--lc-ctype=C.UTF-8",
            CharacterType::C => "--lc-ctype=C",
        };

        let mut args = vec!["--encoding=UTF8", "--locale=C", ctype];
        if let Some(locale) = &self.locale {
            args.extend(["--locale-provider=icu", "--icu-locale", locale.as_str()]);
        }
        args
    }

    /// Validates the locale, extensions, size limit and roles, and adds a message to `errors` for each invalid value.
    /// `field` is the path of the options in the document.
    pub fn validate(&self, field: &str, errors: &mut FieldErrors) {
        errors.require(
            self.locale.as_deref().is_none_or(is_language_tag),
            &format!("{field}.locale"),
            "must be a language tag, such as zh-CN or en-US; omit it to sort by code point",
        );

        for name in &self.extensions {
            errors.require(
                TRUSTED.contains(&name.as_str()),
                &format!("{field}.extensions"),
                format!(
                    "{name:?} is not one of the trusted extensions: {}. If the zone allows the extension, create it in a migration with CREATE EXTENSION IF NOT EXISTS",
                    join(TRUSTED)
                ),
            );
        }

        errors.require(
            self.size_mib.is_none_or(|size| size >= SIZE_MIB_MIN),
            &format!("{field}.size_mib"),
            format!("must be at least {SIZE_MIB_MIN}"),
        );

        if let Some(standby) = self.standby {
            errors.range(
                &format!("{field}.standby.max_lag_s"),
                standby.max_lag_s,
                5..=3600,
            );
        }

        let roles = format!("{field}.roles");
        errors.length(&roles, self.roles.len(), 0..=ROLES_MAX);
        for name in self.roles.iter().take(ROLES_MAX) {
            errors.require(
                is_role_name(name),
                &roles,
                format!("{name:?} is reserved, or is not a name of at most {NAME_BYTES_MAX} characters from a-z, 0-9 and '_'"),
            );
        }
    }

    /// Deserializes the `database` field of a project file: `false`, `true` for the defaults, or the options.
    pub fn deserialize_shorthand<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Self>, D::Error> {
        deserializer.deserialize_any(Shorthand)
    }
}

/// The serde visitor for the `database` field, which is a boolean or a map. Unlike an untagged enum, a visitor keeps
/// the error that names an unknown field.
struct Shorthand;

impl<'de> Visitor<'de> for Shorthand {
    type Value = Option<DatabaseOptions>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(
            "true, false, or a map with locale, ctype, durability, extensions, roles, size_mib and standby",
        )
    }

    fn visit_bool<E: Error>(self, is_wanted: bool) -> Result<Self::Value, E> {
        Ok(is_wanted.then(DatabaseOptions::default))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        DatabaseOptions::deserialize(MapAccessDeserializer::new(map)).map(Some)
    }
}

/// Whether `tag` has the general form of a language tag (RFC 5646), such as `zh-CN`: a language, and subtags of up to
/// eight letters or digits.
fn is_language_tag(tag: &str) -> bool {
    let mut subtags = tag.split('-');
    let language = subtags.next().unwrap_or_default();

    tag.len() <= NAME_BYTES_MAX
        && (2..=3).contains(&language.len())
        && language.bytes().all(|byte| byte.is_ascii_lowercase())
        && subtags.all(|subtag| {
            (1..=8).contains(&subtag.len())
                && subtag.bytes().all(|byte| byte.is_ascii_alphanumeric())
        })
}

fn is_role_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !RESERVED_ROLES.contains(&name)
        && !RESERVED_ROLE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(*prefix))
}
