//! The decision about the core bank, which is upgraded with the platform because one package has both programs.

use std::path::Path;

use dujiang_api::Document;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::settings::SettingsSpec;

use super::documents::of_kind;

/// Returns one line for each bank in production that has not said whether a new account needs a verified customer.
pub(super) fn undecided_kyc(resources: &[Document]) -> Vec<String> {
    if !of_kind::<SettingsSpec>(resources).any(|settings| settings.spec["production"] == true) {
        return Vec::new();
    }

    let is_undecided = |application: &&Document| {
        let spec = &application.spec;
        let mut args = spec["args"].as_array().into_iter().flatten();
        Path::new(spec["command"].as_str().unwrap_or_default()).ends_with("dujiang-bank")
            && !args.any(|arg| arg == "--require-kyc")
            && spec["env"]["BANK_KYC_OPTIONAL"].is_null()
    };
    of_kind::<ApplicationSpec>(resources)
        .filter(is_undecided)
        .map(|bank| {
            format!(
                "{} would open current accounts only for verified customers; add `--require-kyc` to its `args`, \
                 or `BANK_KYC_OPTIONAL: \"true\"` to its `env` if another system verifies the customers",
                bank.path()
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::upgrade_check::documents::tests::document;

    #[test]
    fn names_a_production_bank_that_has_not_chosen() {
        let optional = json!({"BANK_KYC_OPTIONAL": "true"});
        for (is_production, spec, expected) in [
            (true, json!({"command": "/usr/bin/dujiang-bank"}), 1),
            (false, json!({"command": "dujiang-bank"}), 0),
            (true, json!({"command": "shop"}), 0),
            (
                true,
                json!({"command": "dujiang-bank", "args": ["--require-kyc"]}),
                0,
            ),
            (true, json!({"command": "dujiang-bank", "env": optional}), 0),
        ] {
            let resources = [
                document("Settings", "province", json!({"production": is_production})),
                document("Application", "bank", spec.clone()),
            ];
            assert_eq!(undecided_kyc(&resources).len(), expected, "{spec}");
        }
    }
}
