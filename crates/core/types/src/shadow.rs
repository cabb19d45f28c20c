//! The names of shadow units. A shadow holds the second database of a unit during a major upgrade.

use crate::scope::{name_of, sibling_id};

/// Follows a unit's name in that of its shadow, with a number from the second upgrade on.
pub const SHADOW_SUFFIX: &str = "-shadow";

/// The id of the unit whose shadow `id` is, or else `id` itself. The two share their passwords and backup directory.
pub fn principal_id(id: &str) -> String {
    name_of(id)
        .trim_end_matches(|character: char| character.is_ascii_digit())
        .strip_suffix(SHADOW_SUFFIX)
        .map_or_else(|| id.to_owned(), |name| sibling_id(id, name))
}

/// Whether a name or an id is that of a shadow: the unit without slots that holds the other database of an upgrade.
pub fn is_shadow(id: &str) -> bool {
    principal_id(id) != id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_principal_within_the_scope() {
        for (id, principal) in [
            ("unit-1", "unit-1"),
            ("unit-1-shadow", "unit-1"),
            ("web-shadow2--tag", "web--tag"),
            ("web-shadow-2", "web-shadow-2"),
            ("shadow", "shadow"),
        ] {
            assert_eq!(principal_id(id), principal);
        }
    }
}
