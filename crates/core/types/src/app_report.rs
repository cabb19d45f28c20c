//! Application reports: their declaration, and the tabular format that the CLI and the console render.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::hooks::TokenSpec;

/// The reports that an application serves and the API server proxies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportsSpec {
    /// The access token with which the API server reads reports.
    #[serde(default)]
    pub token: TokenSpec,
    /// The reports, in display order.
    pub items: Vec<ReportSpec>,
}

/// Declaration of one report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportSpec {
    /// Name in URLs and on the command line.
    pub name: String,
    /// Display title.
    pub title: Text,
    /// Gateway path at which a GET request returns the report.
    pub path: String,
    /// Query parameters that callers may pass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<String>,
}

impl ReportsSpec {
    /// Returns the validation errors, each starting with the field's name.
    pub fn validate(&self) -> Vec<String> {
        let is_word = |text: &str| {
            !text.is_empty()
                && text.chars().all(|character| {
                    character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
                })
        };
        let mut errors = self.token.validate();

        for (index, ReportSpec { name, path, .. }) in self.items.iter().enumerate() {
            if !is_word(name) || self.items[..index].iter().any(|other| other.name == *name) {
                errors.push(format!(
                    "items[{index}].name: {name:?} must be unique and consist of letters, digits, - and _"
                ));
            }

            // The path is appended to a gateway's URL, so it must not be able to change the host or the query.
            if !path
                .strip_prefix('/')
                .is_some_and(|rest| rest.split('/').all(is_word))
            {
                errors.push(format!(
                    "items[{index}].path: {path:?} must be an absolute path of letters, digits, - and _"
                ));
            }
        }

        errors
    }
}

/// Display text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Text {
    /// The same in every language.
    Plain(String),
    /// Translated.
    Localized {
        /// English.
        en: String,
        /// Simplified Chinese.
        zh: String,
    },
}

impl Text {
    /// Text in English and Chinese.
    pub fn new(en: impl Into<String>, zh: impl Into<String>) -> Self {
        Self::Localized {
            en: en.into(),
            zh: zh.into(),
        }
    }

    /// The English text.
    pub fn en(&self) -> &str {
        let (Self::Plain(en) | Self::Localized { en, .. }) = self;
        en
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self::Plain(text)
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self::Plain(text.to_owned())
    }
}

/// A report over all units of an application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppReport {
    /// The overall result.
    pub status: ReportStatus,
    /// The result in one sentence.
    pub summary: Text,
    /// Further statements.
    #[serde(default)]
    pub notes: Vec<Text>,
    /// The data.
    pub tables: Vec<ReportTable>,
}

/// The overall result of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReportStatus {
    /// The report is complete and found no problem.
    Ok,
    /// The report found a problem.
    Failed,
    /// Some data was unavailable.
    Unknown,
}

/// A table whose cells the application has formatted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportTable {
    /// Caption.
    pub title: Text,
    /// Column definitions.
    pub columns: Vec<ReportColumn>,
    /// Rows of one cell per column.
    pub rows: Vec<Vec<Text>>,
    /// Rows of totals.
    #[serde(default)]
    pub footer: Vec<Vec<Text>>,
}

/// A column of a report table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportColumn {
    /// Heading.
    pub title: Text,
    /// Whether cells are right-aligned.
    #[serde(default)]
    pub numeric: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unsafe_paths_and_duplicate_names() {
        let errors = |paths: &[&str]| {
            let item = |&path: &&str| ReportSpec {
                name: "a".into(),
                title: "A".into(),
                path: path.into(),
                parameters: vec![],
            };
            ReportsSpec {
                items: paths.iter().map(item).collect(),
                ..ReportsSpec::default()
            }
            .validate()
            .len()
        };

        assert_eq!(errors(&["/v1/reports/a"]), 0);
        assert_eq!(errors(&["/a", "/b"]), 1);

        for path in ["@other.example/a", "/a?b", "/a/../b", ""] {
            assert_eq!(errors(&[path]), 1, "{path}");
        }
    }
}
