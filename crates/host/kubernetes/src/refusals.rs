//! Finds, in a container's output, the paths that its program could not write. Nothing else tells the agent of them.

/// `EROFS`, as the C library, Go and Node.js word it, in lower case.
const REFUSAL: &str = "read-only file system";
const PATHS_MAX: usize = 3;
const PATH_BYTES_MAX: usize = 200;
/// A message names such a file as the place of the error.
const CODE_EXTENSIONS: [&str; 8] = [".go", ".js", ".cjs", ".mjs", ".php", ".py", ".rb", ".sh"];

/// Adds the paths that the errors in `output` name to `found`, unless that list is full.
pub(crate) fn add_paths(output: &str, found: &mut Vec<String>) {
    for path in output.lines().filter_map(path_in) {
        if found.len() < PATHS_MAX && !found.contains(&path) {
            found.push(path);
        }
    }
}

/// The path stands in quotes after the error's text, or else directly before that text.
fn path_in(line: &str) -> Option<String> {
    let start = line.to_ascii_lowercase().find(REFUSAL)?;
    let (before, after) = (&line[..start], &line[start + REFUSAL.len()..]);

    let quoted = after.split('\'').nth(1);
    let mut words = before.rsplit([' ', '\'', '"', '(', ')', ':', '‘', '’']);
    let is_code = |word: &str| CODE_EXTENSIONS.iter().any(|end| word.ends_with(end));
    let path = quoted.or_else(|| words.find(|word| word.contains('/') && !is_code(word)))?;
    if path.len() > PATH_BYTES_MAX || path.contains(char::is_control) {
        return None;
    }

    let prefix = if path.starts_with(['/', '.']) {
        ""
    } else {
        "./"
    };
    let is_dir = ["mkdir", "create directory"]
        .iter()
        .any(|word| line.contains(word));
    let suffix = if is_dir && !path.ends_with('/') {
        "/"
    } else {
        ""
    };
    Some(format!("{prefix}{path}{suffix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_path_that_a_message_is_about() {
        for (line, expected) in [
            (
                "OSError: [Errno 30] Read-only file system: '/data/a.png'",
                Some("/data/a.png"),
            ),
            (
                "OSError: [Errno 30] Read-only file system: 'a.db'",
                Some("./a.db"),
            ),
            (
                "Error: EROFS: read-only file system, mkdir '/srv/up'",
                Some("/srv/up/"),
            ),
            (
                "java.io.FileNotFoundException: /data/a.csv (Read-only file system)",
                Some("/data/a.csv"),
            ),
            (
                "java.nio.file.FileSystemException: /data/b: Read-only file system",
                Some("/data/b"),
            ),
            ("open /data/c: read-only file system", Some("/data/c")),
            (
                "mkdir: cannot create directory ‘/opt/x’: Read-only file system",
                Some("/opt/x/"),
            ),
            (
                "/run.sh: 3: cannot create /data/d: Read-only file system",
                Some("/data/d"),
            ),
            ("/app/main.py: write failed: Read-only file system", None),
            ("opened /data/a.png", None),
        ] {
            assert_eq!(path_in(line).as_deref(), expected, "{line}");
        }
    }
}
