//! Reads a mapping as Dujiang 0.2 did, which assumed conventions that a mapping must now state.
//!
//! A wave that version 0.2 has migrated must return to the legacy system with the conventions with which it has left.

use dujiang_mainframe::CodecError;

use crate::error::MappingError;
use crate::mapping::Mapping;

const CODE_PAGE: u16 = 37;

impl Mapping {
    /// States each convention that the mapping leaves open: code page 37, hexadecimal floats, a decimal period, and the
    /// first definition of redefined storage.
    #[must_use]
    pub fn with_earlier_defaults(mut self) -> Self {
        for name in self.datasets.keys().cloned().collect::<Vec<_>>() {
            let mut dataset = self.datasets[&name].clone();
            dataset.code_page.get_or_insert(CODE_PAGE);
            dataset.floats.get_or_insert_with(|| "hex".to_owned());
            dataset
                .decimal_point
                .get_or_insert_with(|| "period".to_owned());

            loop {
                self.datasets.insert(name.clone(), dataset.clone());
                match self.missing_selection(&name) {
                    Some(rule) if !dataset.select.contains(&rule) => dataset.select.push(rule),
                    _ => break,
                }
            }
        }
        self
    }

    /// The rule that selects the first definition of the dataset's next ambiguous storage, if there is such storage.
    fn missing_selection(&self, name: &str) -> Option<String> {
        let (dataset, layout) = self.layout(name).ok()?;
        match dataset.open(layout) {
            Err(MappingError::Codec(CodecError::AmbiguousVariant { first, .. })) => {
                Some(format!("*:{first}"))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn states_only_the_conventions_that_are_open() {
        let copybook = "01 R.\n 05 RATE COMP-2.\n 05 A PIC X(4).\n 05 B REDEFINES A PIC S9(7) COMP-3.\n 05 C PIC X(2).\n 05 D REDEFINES C PIC S9(4) COMP.";
        let mapping: Mapping = serde_json::from_value(json!({
            "copybooks": {"r": copybook},
            "records": [{"type": "item", "dataset": "OPEN", "fields": {"name": "${A}"}}],
            "datasets": {
                "OPEN": {"copybook": "r"},
                "STATED": {"copybook": "r", "code_page": 1388, "floats": "ieee", "select": ["*:B"]},
            },
        }))
        .unwrap();
        assert!(mapping.validate().is_err());

        let mapping = mapping.with_earlier_defaults();
        mapping.validate().unwrap();
        let conventions = |name: &str| {
            let dataset = &mapping.datasets[name];
            json!([dataset.code_page, dataset.floats, dataset.select])
        };
        assert_eq!(conventions("OPEN"), json!([37, "hex", ["*:A", "*:C"]]));
        assert_eq!(conventions("STATED"), json!([1388, "ieee", ["*:B", "*:C"]]));
    }
}
