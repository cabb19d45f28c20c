//! Finds Spring's `@Scheduled` methods in Java and Kotlin sources. Every instance of an application runs such a method.

use serde_json::{Value, json};

/// The kind of subject for a source file with scheduled methods.
pub(crate) const KIND: &str = "ScheduledMethods";

/// The facts of a source file: the `line` of each scheduled method, and whether the method `has_lock` from `ShedLock`.
/// `None` if the file has no scheduled method.
pub(crate) fn facts(text: &str) -> Option<Value> {
    let mut methods = Vec::new();
    let mut scheduled_line = None;
    let mut has_lock = false;

    for (number, line) in (1_usize..).zip(text.lines()) {
        let code = line.split("//").next().unwrap_or_default().trim();
        if code.starts_with(['*', '/']) {
            continue;
        }

        for word in code.split([' ', '\t', '(', '{']) {
            match word
                .strip_prefix('@')
                .and_then(|name| name.rsplit('.').next())
            {
                Some("Scheduled") => scheduled_line = Some(number),
                Some("SchedulerLock") => has_lock = true,
                _ => {}
            }
        }

        // A method's annotations end where its body begins.
        if code.ends_with(['{', '}', ';']) {
            methods.extend(
                scheduled_line
                    .take()
                    .map(|line| json!({"line": line, "has_lock": has_lock})),
            );
            has_lock = false;
        }
    }

    (!methods.is_empty()).then(|| json!({"methods": methods, "is_singleton": false}))
}
