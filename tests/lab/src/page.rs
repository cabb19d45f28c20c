//! Replaces one section of the generated fault matrix page and preserves the others.

/// Heading of the section about drills.
pub(crate) const DRILLS: &str = "## Failover times\n";
/// Heading of the section about random sequences.
pub(crate) const SEQUENCES: &str = "## Random sequences\n";
/// Heading of the section about the soak test.
pub(crate) const SOAK: &str = "## Network soak test\n";
/// Sections in page order, after the matrix.
const SECTIONS: [&str; 3] = [DRILLS, SEQUENCES, SOAK];

/// Replaces the section whose heading starts `part`, or the matrix if there is none.
pub fn replace_section(page: &str, part: &str) -> String {
    let mut parts = vec![page];
    for heading in SECTIONS.iter().rev() {
        let rest = parts.remove(0);
        let (before, section) = rest.split_at(rest.find(heading).unwrap_or(rest.len()));
        parts.splice(0..0, [before, section]);
    }

    let number = SECTIONS
        .iter()
        .position(|heading| part.starts_with(heading));
    parts[number.map_or(0, |number| number + 1)] = part;

    let parts: Vec<&str> = parts
        .into_iter()
        .map(str::trim_end)
        .filter(|part| !part.is_empty())
        .collect();
    parts.join("\n\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    const CELLS: &str = "# The fault matrix\ncells\n\n## Not ok\n* one\n";
    const SOAK_SECTION: &str = "## Network soak test\nrain\n";

    #[test]
    fn replaces_sections_independently() {
        let section = |number: u32| format!("## Random sequences\n{number}\n");
        // Section order does not depend on write order.
        let page = replace_section("", SOAK_SECTION);
        assert_eq!(page, SOAK_SECTION);
        let page = replace_section(&page, CELLS);
        assert_eq!(page, format!("{CELLS}\n{SOAK_SECTION}"));
        let page = replace_section(&page, &section(1));
        assert_eq!(page, format!("{CELLS}\n{}\n{SOAK_SECTION}", section(1)));

        let page = replace_section(&page, "# The fault matrix\n");
        assert_eq!(
            page,
            format!("# The fault matrix\n\n{}\n{SOAK_SECTION}", section(1))
        );
        let page = replace_section(&page, &section(2));
        assert_eq!(
            page,
            format!("# The fault matrix\n\n{}\n{SOAK_SECTION}", section(2))
        );
        let page = replace_section(&page, "## Network soak test\nstorm\n");
        assert_eq!(
            page,
            format!(
                "# The fault matrix\n\n{}\n## Network soak test\nstorm\n",
                section(2)
            )
        );
        let page = replace_section(&page, "## Failover times\n1 s");
        let rest = format!("{}\n## Network soak test\nstorm\n", section(2));
        assert_eq!(
            page,
            format!("# The fault matrix\n\n## Failover times\n1 s\n\n{rest}")
        );
    }
}
