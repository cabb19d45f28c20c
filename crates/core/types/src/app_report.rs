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

/// The declaration of one report that an application serves, and that the CLI and the console can show.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportSpec {
    /// The name by which URLs and the command line refer to the report.
    pub name: String,
    /// The title under which the report is shown to users.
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

/// A text that a report shows to users, either in one language or in both English and Chinese.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Text {
    /// A text that is shown unchanged in every language.
    Plain(String),
    /// A text with an English and a Chinese version, of which the reader's language selects one.
    Localized {
        /// The English version of the text.
        en: String,
        /// The Simplified Chinese version of the text.
        zh: String,
    },
}

impl Text {
    /// Creates a translated text from its English and its Chinese version.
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

/// A report that an application computes over all its units, for the CLI and the console: an overall result, a summary
/// and tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppReport {
    /// Whether the report found no problem, found a problem, or lacked some data.
    pub status: ReportStatus,
    /// The result in one sentence.
    pub summary: Text,
    /// Further remarks that are shown in addition to the summary.
    #[serde(default)]
    pub notes: Vec<Text>,
    /// The tables that hold the report's data.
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
    /// The report's result is unknown, because some of the data that it needs was unavailable.
    Unknown,
}

/// A table whose cells the application has formatted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportTable {
    /// The caption under which the table is shown.
    pub title: Text,
    /// The heading and the alignment of each of the table's columns.
    pub columns: Vec<ReportColumn>,
    /// Rows of one cell per column.
    pub rows: Vec<Vec<Text>>,
    /// The rows of totals that are shown below the table's data.
    #[serde(default)]
    pub footer: Vec<Vec<Text>>,
}

/// A column of a report table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportColumn {
    /// The heading that is shown above the column.
    pub title: Text,
    /// Whether the column holds numbers, so that its cells are right-aligned.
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
