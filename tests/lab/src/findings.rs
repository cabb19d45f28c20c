//! Collects the results of the cases in one run of the lab, decides the run's verdict, and writes the measurements for
//! `make verify`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::{fs, io};

use serde_json::json;

use crate::testbed::CaseResult;

/// The verdict on all cases of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Every fault took effect, and every check held.
    Passed,
    /// A check failed, or a target was missed.
    Failed,
    /// Nothing failed, but no case ran, or the fault of a case could not be injected.
    Inconclusive,
}

/// The results of the cases that have run so far.
#[derive(Debug)]
pub struct Findings {
    file: Option<PathBuf>,
    /// A short text for each case, by the name of the case.
    measurements: BTreeMap<String, String>,
    notes: Vec<String>,
    results: Vec<CaseResult>,
}

impl Findings {
    /// Starts without results. With a `file`, each result is also written there, in the format of `VERIFY_RESULT`.
    pub fn new(file: Option<PathBuf>) -> Self {
        Self {
            file,
            measurements: BTreeMap::new(),
            notes: Vec::new(),
            results: Vec::new(),
        }
    }

    /// Adds the result of a case. Rewrites the file at once, so that a run that times out keeps its earlier cases.
    pub fn add(&mut self, case: &str, measurement: String, result: &CaseResult) -> io::Result<()> {
        self.measurements.insert(case.to_owned(), measurement);
        self.notes
            .extend(result.notes().map(|note| format!("{case}: {note}")));
        self.results.push(result.clone());

        let Some(file) = &self.file else {
            return Ok(());
        };
        let report = json!({"measurements": self.measurements, "notes": self.notes});
        fs::write(file, report.to_string())
    }

    /// The verdict so far. With `allows_missed_targets`, a missed target appears in the notes, but does not fail the run.
    pub fn verdict(&self, allows_missed_targets: bool) -> Verdict {
        let is_failure = |result: &CaseResult| {
            result.has_failed() || !(allows_missed_targets || result.missed_targets.is_empty())
        };
        let is_inconclusive = |result: &CaseResult| result.inconclusive().is_some();

        if self.results.iter().any(is_failure) {
            Verdict::Failed
        } else if self.results.is_empty() || self.results.iter().any(is_inconclusive) {
            Verdict::Inconclusive
        } else {
            Verdict::Passed
        }
    }
}

/// The text of a cell in the table, such as `ok 2.0 s`.
pub fn brief(result: &CaseResult) -> String {
    if result.inconclusive().is_some() {
        return "**inconclusive**".to_owned();
    }

    let verdict = if result.has_failed() {
        "**failed**"
    } else if result.missed_targets.is_empty() {
        "ok"
    } else {
        "**missed**"
    };

    let mut text = verdict.to_owned();
    if let Some(outage_s) = result.outage_s {
        let _ = write!(text, " {outage_s:.1} s");
    }
    if let Some((quiet_ms, faulty_ms)) = result.p99_ms {
        let _ = write!(text, ", p99 {faulty_ms:.0} ms (quiet: {quiet_ms:.0} ms)");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> CaseResult {
        CaseResult {
            failures: vec!["two primaries".to_owned()],
            outage_s: Some(3.25),
            ..CaseResult::default()
        }
    }

    #[test]
    fn one_bad_case_decides_the_verdict() {
        let misreported = CaseResult {
            misreports: vec!["shown as healthy".to_owned()],
            ..CaseResult::default()
        };
        let slow = CaseResult {
            missed_targets: vec!["too slow".to_owned()],
            p99_ms: Some((10.0, 30.0)),
            ..CaseResult::default()
        };
        let not_injected = CaseResult {
            not_injected: Some("there is no such disk".to_owned()),
            ..CaseResult::default()
        };
        let failed_and_not_injected = CaseResult {
            not_injected: not_injected.not_injected.clone(),
            ..failure()
        };

        // Each case has its text, its verdict, and its verdict if missed targets are allowed.
        #[rustfmt::skip]
        let cases = [
            (CaseResult::default(), "ok", Verdict::Passed, Verdict::Passed),
            (failure(), "**failed** 3.2 s", Verdict::Failed, Verdict::Failed),
            (misreported, "**failed**", Verdict::Failed, Verdict::Failed),
            (slow, "**missed**, p99 30 ms (quiet: 10 ms)", Verdict::Failed, Verdict::Passed),
            (not_injected, "**inconclusive**", Verdict::Inconclusive, Verdict::Inconclusive),
            (failed_and_not_injected, "**failed** 3.2 s", Verdict::Failed, Verdict::Failed),
        ];
        for (result, text, strict, lenient) in cases {
            assert_eq!(brief(&result), text);

            let mut findings = Findings::new(None);
            assert_eq!(findings.verdict(true), Verdict::Inconclusive);
            findings.add("first", String::new(), &result).unwrap();
            findings
                .add("second", String::new(), &CaseResult::default())
                .unwrap();
            assert_eq!(findings.verdict(false), strict, "{text}");
            assert_eq!(findings.verdict(true), lenient, "{text}");
        }
    }

    #[test]
    fn writes_measurements_and_notes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut findings = Findings::new(Some(file.path().to_owned()));
        findings.add("idle", brief(&failure()), &failure()).unwrap();

        let written: serde_json::Value = serde_json::from_reader(file.reopen().unwrap()).unwrap();
        assert_eq!(
            written,
            json!({"measurements": {"idle": "**failed** 3.2 s"}, "notes": ["idle: two primaries"]})
        );
    }
}
