//! Keeps the standards from refusing a vendor's archive for secrets that do no harm, because its user cannot edit it.

use std::collections::BTreeSet;

use dujiang_standards::mask_secrets;

use super::spring::property;
use crate::assembly::Assembly;

/// Masks the packaged secrets that a variable replaces. With `masks_all`, also masks the others, and returns their names.
pub(crate) fn mask(assembly: &mut Assembly, masks_all: bool) -> BTreeSet<String> {
    let replaced: BTreeSet<String> = assembly
        .project
        .env
        .keys()
        .map(|name| property(name))
        .collect();
    let mut in_use = BTreeSet::new();
    for (path, text) in &mut assembly.configuration {
        *text = mask_secrets(path, text, |name| {
            let is_replaced = replaced.contains(&property(name));
            if masks_all && !is_replaced && !name.starts_with("comment.") {
                in_use.insert(name.to_owned());
            }
            is_replaced || masks_all
        });
    }
    in_use
}

#[cfg(test)]
mod tests {
    use dujiang_release::project::Project;

    use super::*;

    #[test]
    fn secret_in_use_stays_visible_unless_all_are_masked() {
        let masked = |masks_all| {
            let mut assembly = Assembly {
                project: Project::parse("{ name: a, env: { DB_ADMIN_PASSWORD: $(secret.db) } }")
                    .unwrap(),
                configuration: [(
                    "application.yml".to_owned(),
                    "db:\n  admin-password: a1\njwt.secret: 'b2'".to_owned(),
                )]
                .into(),
            };
            let in_use = Vec::from_iter(mask(&mut assembly, masks_all));
            (
                assembly.configuration["application.yml"].replace("${masked}", "_"),
                in_use,
            )
        };

        assert_eq!(
            masked(false),
            (
                "db:\n  admin-password: _\njwt.secret: 'b2'".to_owned(),
                vec![]
            )
        );
        assert_eq!(
            masked(true),
            (
                "db:\n  admin-password: _\njwt.secret: '_'".to_owned(),
                vec!["jwt.secret".to_owned()]
            )
        );
    }
}
