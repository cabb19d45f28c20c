//! The data work of the `migrate-wave` workflow. Each job downloads an extract, and loads it, reconciles it, or both.

use dujiang_migration::{Error, Extract, LoadReport, Scope, load};
use dujiang_types::import::ImportState;
use jiff::Timestamp;
use tempfile::TempDir;

use crate::jobs::{Outcome, Reporter};
use crate::kind::WaveProgress;
use crate::session::Session;

/// The data work of one step, which runs in the background.
pub(crate) struct Job {
    pub(crate) session: Session,
    /// The name of the import, with which the name of each extract begins.
    pub(crate) import: String,
    pub(crate) progress: WaveProgress,
    pub(crate) reporter: Reporter,
}

impl Job {
    pub(crate) async fn preload(mut self) -> Result<Outcome, Error> {
        let types = self.session.target.types().await?;
        self.session.spec.mapping.require_complete(&types)?;

        let (extract, _dir) = self.download("full").await?;
        self.session.target.set_state(ImportState::Loading).await?;
        let report = self.load(&extract).await?;
        if totals(&report).0 == 0 {
            let selector = self.session.spec.selector.clone();
            return Err(Error::EmptyExtract { selector });
        }

        let summary = summary(&report, &extract);
        self.progress.loaded = report;
        Ok(self.finish(summary))
    }

    pub(crate) async fn verify(mut self) -> Result<Outcome, Error> {
        let (extract, _dir) = self.download("full").await?;
        self.compare(&extract).await
    }

    /// Repeats the preload if the preload is outdated.
    pub(crate) async fn refresh(mut self) -> Result<Outcome, Error> {
        let Session { legacy, target, .. } = &self.session;
        let units = target.status().await?;
        let name = self.extract_name("full");
        let preloaded = legacy.business_day(&name, 0).await?;
        if units.iter().all(|unit| {
            !unit.is_outdated && unit.business_day.is_none_or(|day| Some(day) == preloaded)
        }) {
            return Ok(self.finish("the preload is up to date".to_owned()));
        }

        // The extract of an earlier attempt may be outdated too.
        let stage = format!("refresh-{}", Timestamp::now().as_millisecond());
        self.progress.reconciled_through = 0;
        let (extract, _dir) = self.download_of_same_day(&stage).await?;
        self.load(&extract).await?;
        self.compare(&extract).await
    }

    pub(crate) async fn catch_up(mut self) -> Result<Outcome, Error> {
        let (extract, _dir) = self.download_of_same_day("catch-up").await?;
        self.load(&extract).await?;
        self.compare(&extract).await
    }

    pub(crate) async fn final_delta(mut self) -> Result<Outcome, Error> {
        let (extract, _dir) = self.download_of_same_day("final").await?;
        let report = self.load(&extract).await?;
        Ok(self.finish(summary(&report, &extract)))
    }

    pub(crate) async fn reconcile(mut self) -> Result<Outcome, Error> {
        let (extract, _dir) = self.download("final").await?;
        self.compare(&extract).await
    }

    fn extract_name(&self, stage: &str) -> String {
        format!("{}-{stage}", self.import)
    }

    /// Downloads the changes that are not reconciled yet. The extract's files are in the returned directory.
    async fn download(&mut self, stage: &str) -> Result<(Extract, TempDir), Error> {
        let name = self.extract_name(stage);
        let Session { spec, legacy, .. } = &self.session;
        legacy
            .extract(&name, self.progress.reconciled_through, &spec.mapping)
            .await
    }

    /// Like [`Self::download`], but fails unless both sides have the same business day.
    async fn download_of_same_day(&mut self, stage: &str) -> Result<(Extract, TempDir), Error> {
        let name = self.extract_name(stage);
        self.session
            .require_same_day(&name, self.progress.reconciled_through)
            .await?;
        self.download(stage).await
    }

    async fn load(&mut self, extract: &Extract) -> Result<LoadReport, Error> {
        let report = load(extract, &self.session.target, false, &mut self.reporter).await?;
        self.progress.breaks.append(&mut self.reporter.breaks);
        Ok(report)
    }

    async fn compare(mut self, extract: &Extract) -> Result<Outcome, Error> {
        self.session
            .reconcile(extract, Scope::Takeover, self.progress, &mut self.reporter)
            .await
    }

    fn finish(self, summary: String) -> Outcome {
        Outcome {
            progress: self.progress,
            summary,
            ..Outcome::default()
        }
    }
}

/// The numbers of records that were read and loaded.
fn totals(report: &LoadReport) -> (u64, u64) {
    report.iter().fold((0, 0), |(read, loaded), type_load| {
        (read + type_load.read, loaded + type_load.loaded)
    })
}

fn summary(report: &LoadReport, extract: &Extract) -> String {
    let (read, loaded) = totals(report);
    format!(
        "{read} records up to position {}, of which {} were rejected",
        extract.position,
        read - loaded
    )
}
