//! Keeps each Chinese page in step with its English original.

use crate::workspace::{files, read};

/// The parts of a paragraph that a translation must keep: the markers of its headings, list items and table rows, and
/// its code, linked pages and numbers in any order.
fn invariants(paragraph: &str) -> Vec<&str> {
    let markers = paragraph.lines().filter_map(|line| line.split(' ').next());
    let markers = markers.filter(|marker| ["#", "##", "###", "*", "|"].contains(marker));
    let code = paragraph.split('`').skip(1).step_by(2);
    let links = paragraph
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', '#']).next());
    let numbers = paragraph.split(|character: char| !character.is_ascii_digit());

    let mut all: Vec<_> = markers.chain(code).chain(links).chain(numbers).collect();
    all.retain(|item| !item.is_empty());
    all.sort_unstable();
    all
}

/// The invariants of each paragraph, and the lines of each code block without their comments.
fn outline(page: &str) -> Vec<Vec<&str>> {
    let mut parts = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        if index.is_multiple_of(2) {
            parts.extend(part.split("\n\n").map(invariants));
        } else {
            parts.push(
                part.lines()
                    .filter_map(|line| line.split("  # ").next())
                    .collect(),
            );
        }
    }
    parts
}

/// Replaces links to Chinese pages and pictures by links to their English originals.
fn without_language(page: &str) -> String {
    page.replace(".zh.", ".")
}

#[test]
fn chinese_editions_match_their_originals() {
    let editions = files("", ".zh.md");
    assert!(editions.iter().any(|file| file == "README.zh.md"));

    for file in editions {
        let [chinese, english] =
            [read(&file), read(&file.replace(".zh.md", ".md"))].map(|page| without_language(&page));
        let translated = outline(&chinese);
        let original = outline(&english);
        for (part, expected) in translated.iter().zip(&original) {
            assert_eq!(part, expected, "update {file}");
        }
        assert_eq!(translated.len(), original.len(), "update {file}");
    }
}
