//! Hierarchical names, which encode who owns a resource (ADR 0059).
//!
//! A tenant is `TENANT`, a project `TENANT-PROJECT`, an environment `TENANT-PROJECT-ENV`, and everything in an
//! environment `TENANT-PROJECT-ENV-NAME`. Only the last part may contain hyphens. Tenants, projects and environments
//! are called scopes.

/// The plurals of the scope kinds, outermost first.
pub const SCOPE_KINDS: [&str; 3] = ["tenants", "projects", "environments"];

/// Whether `name` is `scope` or lies within it.
pub fn is_within(name: &str, scope: &str) -> bool {
    name.strip_prefix(scope)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// The names of the tenant, project and environment that `name` is or lies within, outermost first.
pub fn scopes(name: &str) -> impl Iterator<Item = &str> {
    let ends = name
        .match_indices('-')
        .map(|(index, _)| index)
        .chain([name.len()]);
    ends.take(SCOPE_KINDS.len()).map(|end| &name[..end])
}

/// The tenant that owns `name`.
pub fn tenant(name: &str) -> &str {
    scopes(name).next().unwrap_or(name)
}

/// The environment that `name` is or lies within.
pub fn environment(name: &str) -> Option<&str> {
    scopes(name).nth(2)
}

/// The innermost scope that contains `name` and differs from it.
pub fn parent(name: &str) -> Option<&str> {
    scopes(name).filter(|scope| *scope != name).last()
}

/// The store key of the scope with this name; `None` if the name has too many parts.
pub fn scope_key(scope: &str) -> Option<String> {
    Some(format!(
        "{}/{scope}",
        SCOPE_KINDS.get(scope.matches('-').count())?
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_names_into_scopes() {
        assert!(scopes("emei-loans-dev-web-1").eq(["emei", "emei-loans", "emei-loans-dev"]));
        assert_eq!(parent("emei-loans-dev-web-1"), Some("emei-loans-dev"));
        assert_eq!(
            (parent("emei-loans-dev"), parent("emei")),
            (Some("emei-loans"), None)
        );
        assert_eq!((tenant("emei"), environment("emei-loans")), ("emei", None));
        assert_eq!(
            scope_key("emei-loans").as_deref(),
            Some("projects/emei-loans")
        );
        assert_eq!(scope_key("emei-loans-dev-web"), None);
    }

    #[test]
    fn common_prefix_is_not_containment() {
        assert!(is_within("emei", "emei") && is_within("emei-loans", "emei"));
        assert!(!is_within("emeishan-loans", "emei") && !is_within("emei", "emei-loans"));
    }
}
