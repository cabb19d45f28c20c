//! Compares the locale of an imported database with the locale of the unit, which is fixed when the unit is created.
//!
//! The locale decides the order of text, and which characters `upper`, `ILIKE` and regular expressions take for letters.
//! Both locales are described as in `CREATE DATABASE`, because a dump states its locale in that form.

use crate::error::PostgresError;
use crate::sql::Session;

/// A query for the database's locale, as options of `CREATE DATABASE`. The columns differ between versions.
const OPTIONS: &str = "SELECT concat(
        format('ENCODING = %L LC_COLLATE = %L LC_CTYPE = %L', pg_encoding_to_char(encoding), datcollate, datctype),
        CASE j ->> 'datlocprovider' WHEN 'i' THEN ' ICU_LOCALE = ' WHEN 'b' THEN ' BUILTIN_LOCALE = ' END
            || quote_literal(coalesce(j ->> 'datlocale', j ->> 'daticulocale')),
        ' ICU_RULES = ' || quote_literal(j ->> 'daticurules'))
    FROM pg_database AS d, to_jsonb(d) AS j WHERE datname = current_database()";
/// The encodings whose bytes have the order of the code points.
const CODE_POINT_ENCODINGS: [&str; 3] = ["UTF8", "SQL_ASCII", "LATIN1"];
/// The most characters of a locale that an error shows.
const SHOWN_CHARACTERS_MAX: usize = 200;

/// The source of an import has, or may have, a locale that the unit does not have.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocaleError {
    #[error(
        "the source's locale ({stated}) sorts or classifies text differently from this database, whose locale cannot change; import into a new application with `database: {{ {options} }}` in its dujiang.yaml, or accept the difference by importing a dump with --accept-locale"
    )]
    Differs { stated: String, options: String },
    #[error(
        "the dump states no locale, but {object} can depend on it; dump again with `pg_dump --create`, `pg_dump --format custom` or `dujiang db export`, or pass --accept-locale if this database's locale ({own}) suits the data"
    )]
    Unstated { object: String, own: String },
}

impl From<LocaleError> for PostgresError {
    fn from(error: LocaleError) -> Self {
        Self::State(error.to_string())
    }
}

/// How a database sorts text.
#[derive(Debug, PartialEq, Eq)]
enum Order {
    CodePoint,
    /// By the ICU locale with this language tag.
    Icu(String),
    /// By the C library's rules for this language tag. A unit can only have ICU's rules for the same language.
    Libc(String),
    /// By rules that have no language tag, such as a locale of Windows or the bytes of GB 2312.
    Other,
}

/// What a database's locale means for its text.
#[derive(Debug)]
pub(crate) struct Locale {
    options: String,
    order: Order,
    knows_only_ascii: bool,
}

/// The options of `CREATE DATABASE` that would repeat the locale of the session's database.
pub(crate) async fn options(session: &Session) -> Result<String, PostgresError> {
    let options: String = session.row("read the locale", OPTIONS).await?;
    Ok(options.replace(char::is_control, " "))
}

/// The language tag of a locale's name, such as `zh-CN` for `zh_CN.UTF-8`.
fn language_tag(name: &str) -> Option<String> {
    let tag = name.split('.').next()?.replace('_', "-");
    let is_tag = (2..=3).contains(&tag.split('-').next()?.len())
        && tag.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    is_tag.then_some(tag)
}

impl Locale {
    /// Reads options such as `ENCODING = 'UTF8' LOCALE = 'zh_CN.UTF-8'`. `None` if the options name no locale.
    pub(crate) fn parse(options: &str) -> Option<Self> {
        let text = format!(" {options}");
        let value = |name: &str| {
            text.split_once(&format!(" {name} = '"))?
                .1
                .split('\'')
                .next()
        };
        let category = |name| value("BUILTIN_LOCALE").or(value(name)).or(value("LOCALE"));
        let (collate, ctype) = (category("LC_COLLATE")?, category("LC_CTYPE")?);

        let is_bytewise = ["C", "POSIX", "PG_UNICODE_FAST"].contains(&collate.split('.').next()?);
        let order = match value("ICU_LOCALE") {
            Some(_) if value("ICU_RULES").is_some() => Order::Other,
            Some(name) => language_tag(name).map_or(Order::Other, Order::Icu),
            None if !is_bytewise => language_tag(collate).map_or(Order::Other, Order::Libc),
            None if value("ENCODING").is_none_or(|name| CODE_POINT_ENCODINGS.contains(&name)) => {
                Order::CodePoint
            }
            None => Order::Other,
        };

        Some(Self {
            options: options.to_owned(),
            order,
            knows_only_ascii: ["C", "POSIX"].contains(&ctype),
        })
    }

    /// Fails unless the database of `session` has this locale, or the nearest locale that an application can declare.
    /// Returns a warning if the database has only the nearest locale.
    pub(crate) async fn require(&self, session: &Session) -> Result<Option<String>, PostgresError> {
        match Self::parse(&options(session).await?) {
            Some(unit) => Ok(self.compare(&unit)?),
            None => Err(self.refusal().into()),
        }
    }

    fn compare(&self, unit: &Self) -> Result<Option<String>, LocaleError> {
        let is_exact = match (&self.order, &unit.order) {
            _ if self.knows_only_ascii != unit.knows_only_ascii => return Err(self.refusal()),
            (Order::CodePoint, Order::CodePoint) => true,
            (Order::Icu(source), Order::Icu(own)) if source.eq_ignore_ascii_case(own) => true,
            (Order::Libc(source), Order::Icu(own))
                if source.split('-').next() == own.split('-').next() =>
            {
                false
            }
            (Order::Other, Order::Icu(_)) => false,
            _ => return Err(self.refusal()),
        };

        Ok((!is_exact).then(|| {
            "ICU's rules for `database.locale` replace the source's rules, and can sort some text differently, such as punctuation".to_owned()
        }))
    }

    fn refusal(&self) -> LocaleError {
        let ctype = if self.knows_only_ascii {
            "C"
        } else {
            "C.UTF-8"
        };
        let options = match &self.order {
            Order::CodePoint => format!("ctype: {ctype}"),
            Order::Icu(tag) | Order::Libc(tag) => format!("locale: {tag}, ctype: {ctype}"),
            Order::Other => format!("locale: LANGUAGE, ctype: {ctype}"),
        };

        // The source chooses these texts, which are shown in terminals.
        let shown = |text: &str| {
            let characters = text.chars().filter(|character| !character.is_control());
            characters.take(SHOWN_CHARACTERS_MAX).collect()
        };
        LocaleError::Differs {
            stated: shown(&self.options),
            options: shown(&options),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: &str = "LC_COLLATE = 'C' LC_CTYPE = 'C.UTF-8'";
    const ASCII: &str = "LC_COLLATE = 'C' LC_CTYPE = 'C'";
    const CHINESE: &str = "LC_COLLATE = 'C' LC_CTYPE = 'C.UTF-8' ICU_LOCALE = 'zh-CN'";

    #[test]
    fn accepts_only_the_nearest_locale_and_names_it() {
        let chinese = "locale: zh-CN, ctype: C.UTF-8";
        let unknown = "locale: LANGUAGE, ctype: C.UTF-8";
        for (source, accepted, remedy) in [
            ("LOCALE = 'C.utf8'", Some((DEFAULT, true)), "ctype: C.UTF-8"),
            ("LOCALE = 'POSIX'", Some((ASCII, true)), "ctype: C"),
            (
                "LOCALE = 'en_US.utf8' BUILTIN_LOCALE = 'C.UTF-8'",
                Some((DEFAULT, true)),
                "ctype: C.UTF-8",
            ),
            (
                "LOCALE = 'en_US.utf8' ICU_LOCALE = 'zh_CN'",
                Some((CHINESE, true)),
                chinese,
            ),
            (
                "LC_COLLATE = 'zh_CN.UTF-8' LC_CTYPE = 'zh_CN.UTF-8'",
                Some((CHINESE, false)),
                chinese,
            ),
            (
                "LOCALE = 'Chinese (Simplified)_China.936'",
                Some((CHINESE, false)),
                unknown,
            ),
            (
                "ENCODING = 'EUC_CN' LC_COLLATE = 'C' LC_CTYPE = 'zh_CN'",
                Some((CHINESE, false)),
                unknown,
            ),
            (
                "LOCALE = 'en_US.UTF-8'",
                None,
                "locale: en-US, ctype: C.UTF-8",
            ),
            (
                "LOCALE = 'C.UTF-8' ICU_LOCALE = 'zh-TW'",
                None,
                "locale: zh-TW, ctype: C.UTF-8",
            ),
        ] {
            for unit in [DEFAULT, ASCII, CHINESE] {
                let locale = Locale::parse(source).unwrap();
                match locale.compare(&Locale::parse(unit).unwrap()) {
                    Ok(warning) => {
                        assert_eq!(accepted, Some((unit, warning.is_none())), "{source}");
                    }
                    Err(LocaleError::Differs { options, .. }) => {
                        assert_ne!(accepted.map(|(unit, _)| unit), Some(unit), "{source}");
                        assert_eq!(options, remedy);
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
}
