//! The scorecard of each team: the share of its checks that pass.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::kinds::Category;
use crate::rulebook::{Finding, Report};

/// Checks of standards at `warn` or `enforce`. A waived one counts as passed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Score {
    /// Those that passed.
    pub passed: u32,
    /// All.
    pub checks: u32,
}

/// One team's compliance.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Scorecard {
    /// The overall score.
    pub total: Score,
    /// The score in each category.
    pub categories: BTreeMap<Category, Score>,
    /// The overall score at the end of each recent day (UTC).
    pub trend: BTreeMap<String, Score>,
    /// All findings, including those at `audit` and waived ones.
    pub findings: Vec<Finding>,
}

/// The scorecards by team, without trends.
pub fn scorecards(report: Report) -> BTreeMap<String, Scorecard> {
    let mut all = BTreeMap::<String, Scorecard>::new();
    for (team, category, is_passed) in report.marks {
        let Scorecard {
            total, categories, ..
        } = all.entry(team).or_default();
        for score in [total, categories.entry(category).or_default()] {
            *score = Score {
                passed: score.passed + u32::from(is_passed),
                checks: score.checks + 1,
            };
        }
    }

    for finding in report.findings {
        all.entry(finding.team.clone())
            .or_default()
            .findings
            .push(finding);
    }

    all
}
