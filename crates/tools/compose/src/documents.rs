//! Chooses the Nacos documents to import, from the rows in the scripts of a database.

use dujiang_standards::{ExportError, NacosExport, first_secret_line};

use crate::engine::Service;
use crate::error::Problem;
use crate::program::Program;

/// Returns the documents, and the data ids that all applications may read.
pub(crate) fn select(
    services: &[Service],
    programs: &[Program],
    namespace: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<(NacosExport, Vec<String>), Problem> {
    let sql: String = services
        .iter()
        .map(|service| service.nacos_sql.as_str())
        .collect();
    let mut export = match NacosExport::of_sql(&sql, namespace) {
        Err(ExportError::Empty) => NacosExport::default(),
        export => export?,
    };

    let names: Vec<String> = programs
        .iter()
        .map(|program| program.name.to_string())
        .collect();
    let mut shared = Vec::new();
    for (key, text) in export.documents.clone() {
        let data_id = key.split_once('/').unwrap_or_default().1;
        let owner = export.owner(&key, &names);

        // Programs build a data id such as `common-dev.yml` from a name, the profile and the extension.
        let stem = data_id
            .rsplit_once('-')
            .or(data_id.rsplit_once('.'))
            .map_or(data_id, |(stem, _)| stem);
        let wanted = if owner.is_some() { data_id } else { stem };
        let mut others = programs
            .iter()
            .filter(|program| Some(program.name.as_str()) != owner);
        if others.any(|program| mentions(program, wanted)) {
            shared.push(data_id.to_owned());
        } else if owner.is_none() && first_secret_line(&key, &text).is_some() {
            notes.push(format!(
                "{data_id}: left out, because it has secrets and no application names it"
            ));
            export.documents.remove(&key);
        }
    }
    Ok((export, shared))
}

fn mentions(program: &Program, wanted: &str) -> bool {
    let packaged = program
        .spring
        .iter()
        .flat_map(|spring| spring.configuration.values());
    packaged
        .chain(program.environment.values())
        .any(|text| text.contains(wanted))
}
