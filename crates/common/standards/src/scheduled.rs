//! Finds Spring's `@Scheduled` methods in Java and Kotlin sources. Every instance of an application runs such a method.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Value, json};

/// The kind of subject for a source file, a class file or an archive with scheduled methods.
pub(crate) const KIND: &str = "ScheduledMethods";

/// Matches a comment, a text block, a string or a character. A cron expression such as `"*/5 * * * * *"` is no comment.
static NOT_CODE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r#"(?s)//[^\n]*|/\*.*?(?:\*/|\z)|""".*?(?:"""|\z)|"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)'"#;
    Regex::new(pattern).expect("tests use the pattern")
});

/// The facts of a source file: the `line` of each scheduled method, and whether the method `has_lock` from `ShedLock`.
/// `None` if the file has no scheduled method.
pub(crate) fn facts(text: &str) -> Option<Value> {
    let code = NOT_CODE.replace_all(text, |found: &Captures| {
        "\n".repeat(found[0].matches('\n').count())
    });
    let mut methods = Vec::new();
    let mut scheduled_line = None;
    let mut has_lock = false;

    for (number, line) in (1_usize..).zip(code.lines().map(str::trim)) {
        for word in line.split([' ', '\t', '(', '{']) {
            match word
                .strip_prefix('@')
                .and_then(|name| name.rsplit('.').next())
            {
                Some("Scheduled") => scheduled_line = Some(number),
                Some("SchedulerLock") => has_lock = true,
                _ => {}
            }
        }

        // A method's annotations end where its body begins. In Kotlin, the body can be an expression.
        let is_annotation = line.starts_with('@') && line.ends_with("({");
        if !is_annotation
            && (line.ends_with(['{', '}', ';']) || line.split(' ').any(|word| word == "fun"))
        {
            methods.extend(
                scheduled_line
                    .take()
                    .map(|line| json!({"line": line, "has_lock": has_lock})),
            );
            has_lock = false;
        }
    }

    (!methods.is_empty()).then(|| with_methods(&methods))
}

/// The facts of a subject with these `methods`. An example of a standard has no project file, so the methods run in
/// several instances of the web process until a project file says otherwise.
pub(crate) fn with_methods(methods: &[Value]) -> Value {
    json!({
        "methods": methods,
        "processes": [{"name": "web", "singleton": "singleton: true"}],
        "is_singleton": false,
        "is_idempotent": false,
    })
}
