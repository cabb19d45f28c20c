//! Finds the exception that has ended a program in the end of the program's output.
//!
//! The last lines of a log rarely show the cause: a JVM ends with stack frames, and Node.js with an error's properties.

/// An exception counts only if at most this many further log lines follow. A program has survived an earlier exception.
const LINES_AFTER_MAX: usize = 30;
/// The most lines of a message that are searched for the exception's name, backwards from its first stack frame.
const MESSAGE_LINES_MAX: usize = 50;
const CHARS_MAX: usize = 400;

/// Returns the last exception in `output` as one line: the root cause of a JVM's or Node.js's stack trace, the last line
/// of a Python traceback, or the description of Spring Boot's failure analysis.
pub fn last_exception(output: &str) -> Option<String> {
    let lines: Vec<&str> = output
        .lines()
        .filter(|line| !line.trim().is_empty() && !is_span(line))
        .collect();

    let mut found = None;
    let mut is_in_traceback = false;
    for (index, line) in lines.iter().enumerate() {
        let before = &lines[..index];

        // Python draws a margin beside the members of an exception group.
        let python = line.trim_start().strip_prefix("| ");
        let python_line = python.unwrap_or(line);
        if python_line.starts_with("  File \"") {
            is_in_traceback = true;
        } else if is_in_traceback && !python_line.starts_with(' ') {
            is_in_traceback = false;
            // Gunicorn's master raises this exception after a worker has logged the cause.
            if !line.starts_with("gunicorn.errors.HaltServer") {
                found = Some((index, python_line));
            }
        } else if is_frame(line) {
            found = start_of_message(before).or(found);
        } else if before.last() == Some(&"Description:")
            && before
                .iter()
                .rev()
                .take(3)
                .any(|line| *line == "APPLICATION FAILED TO START")
        {
            found = Some((index, *line));
        } else if let Some(error) = line.strip_prefix("Terminating due to ") {
            // `-XX:+ExitOnOutOfMemoryError` prints no stack trace.
            found = Some((index, error));
        }
    }

    let (index, first) = found?;
    let after = &lines[index + 1..];
    let logged = after.iter().filter(|line| !line.starts_with([' ', '\t']));
    if logged.count() > LINES_AFTER_MAX {
        return None;
    }

    let mut text = first.trim().to_owned();
    // Logback and Spring Boot announce the cause with a colon, and give the cause on the next line.
    if text.ends_with(':')
        && let Some(next) = after.first().filter(|next| !is_frame(next))
    {
        text = format!("{text} {}", next.trim());
    }
    let printable = text.chars().filter(|character| !character.is_control());
    Some(printable.take(CHARS_MAX).collect())
}

/// Whether a log line is a trace span, which a sidecar writes among the program's output.
pub(super) fn is_span(line: &str) -> bool {
    line.contains("\"span_kind\":")
}

/// Whether a line is a stack frame of a JVM or of Node.js, or stands for omitted frames.
pub(super) fn is_frame(line: &str) -> bool {
    let text = line.trim_start();
    text.len() < line.len() && (text.starts_with("at ") || text.starts_with("... "))
}

/// The index and the text of the line that names an exception, given the lines `before` a stack frame. `None` if the
/// frame is not the exception's first frame, or if the exception is a suppressed exception of a JVM.
fn start_of_message<'a>(before: &[&'a str]) -> Option<(usize, &'a str)> {
    let backwards = before.iter().copied().enumerate().rev();
    let mut message = backwards
        .take(MESSAGE_LINES_MAX)
        .take_while(|(_, line)| !is_frame(line))
        .map(|(index, line)| (index, without_preamble(line)))
        .peekable();

    // A class of errors can have any name, such as `error` in node-postgres.
    let nearest = *message.peek()?;
    let (index, text) = message
        .find(|(_, text)| starts_with_exception(text))
        .unwrap_or(nearest);
    (!before[index].starts_with('\t')).then_some((index, text))
}

fn without_preamble(line: &str) -> &str {
    let line = line.trim_start();
    if let Some(rest) = line.strip_prefix("Exception in thread \"") {
        return rest.split_once("\" ").map_or(line, |(_, text)| text);
    }

    let preambles = ["Caused by: ", "Suppressed: ", "[cause]: "];
    let mut stripped = preambles
        .iter()
        .filter_map(|preamble| line.strip_prefix(preamble));
    stripped.next().unwrap_or(line)
}

fn starts_with_exception(text: &str) -> bool {
    let name = text.split([':', ' ']).next().unwrap_or_default();
    ["Exception", "Error", "error"]
        .iter()
        .any(|suffix| name.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAMES: &str = "\tat shop.App.start(App.java:5)\n\tat shop.App.main(App.java:9)\n";

    #[test]
    fn quotes_the_root_cause_of_a_jvm() {
        for (output, expected) in [
            (
                format!(
                    "ERROR 7 --- [main] Application run failed\n\nshop.BeanException: no bean\n{FRAMES}\
                     Caused by: java.io.IOException: no ledger\n  Position: 15\n{FRAMES}\t... 20 common frames omitted\n\
                     \tSuppressed: java.lang.Exception: closing\n\t\tat shop.App.close(App.java:1)\n"
                ),
                "java.io.IOException: no ledger",
            ),
            (
                format!("Exception in thread \"main\" java.lang.NullPointerException\n{FRAMES}"),
                "java.lang.NullPointerException",
            ),
            (
                format!(
                    "Caused by: java.lang.IllegalStateException: Logback configuration error detected: \n\
                     ERROR in FileAppender[f] - cannot create [/data/x.log]\nERROR in FileAppender[f] - other\n{FRAMES}"
                ),
                "java.lang.IllegalStateException: Logback configuration error detected: \
                 ERROR in FileAppender[f] - cannot create [/data/x.log]",
            ),
            (
                "****\nAPPLICATION FAILED TO START\n****\n\nDescription:\n\nPort 80 is in use.\n\nAction:\n\nStop it.\n"
                    .to_owned(),
                "Port 80 is in use.",
            ),
            (
                "Terminating due to java.lang.OutOfMemoryError: Java heap space\n".to_owned(),
                "java.lang.OutOfMemoryError: Java heap space",
            ),
        ] {
            assert_eq!(last_exception(&output).as_deref(), Some(expected));
        }
    }

    #[test]
    fn quotes_the_last_line_of_a_traceback() {
        let traceback = |last: &str| {
            format!(
                "Traceback (most recent call last):\n  File \"/app/a.py\", line 2, in <module>\n    run()\n    ~~~^^\n{last}\n"
            )
        };
        let chained = [
            traceback("KeyError: 'a'"),
            "\nThe above exception was the direct cause of the following exception:\n\n".to_owned(),
            traceback("ImportError: no tasks\nsecond line"),
            "[7] [INFO] Worker exiting\n".to_owned(),
            traceback("gunicorn.errors.HaltServer: <HaltServer 'Worker failed to boot.' 3>"),
        ];
        let group = "  + Exception Group Traceback (most recent call last):\n  |   File \"a.py\", line 1, in <module>\n  \
            |     run()\n  | ExceptionGroup: tasks (1 sub-exception)\n  +-+---- 1 ----\n";

        assert_eq!(
            last_exception(&chained.concat()).unwrap(),
            "ImportError: no tasks"
        );
        assert_eq!(
            last_exception(group).unwrap(),
            "ExceptionGroup: tasks (1 sub-exception)"
        );
    }

    #[test]
    fn quotes_the_error_of_node() {
        let missing = "node:internal/modules/cjs/loader:1607\n  throw err;\n  ^\n\nError: Cannot find module 'a'\n\
            Require stack:\n- /app/a.js\n    at require (node:internal:1:1) {\n  code: 'MODULE_NOT_FOUND'\n}\n\nNode.js v26.15.1\n";
        let caused = "TypeError: fetch failed\n    at a (/app/a.js:1:7)\n    ... 5 lines matching cause stack trace ...\n    \
            at b (/app/a.js:2:7) {\n  [cause]: Error: refused\n      at c (/app/a.js:3:7)\n}\n";

        assert_eq!(
            last_exception(missing).unwrap(),
            "Error: Cannot find module 'a'"
        );
        assert_eq!(last_exception(caused).unwrap(), "Error: refused");
    }

    #[test]
    fn ignores_a_survived_exception_and_bounds_the_text() {
        let survived = format!(
            "shop.Error: early\n{FRAMES}{}",
            "served\n".repeat(LINES_AFTER_MAX + 1)
        );
        assert_eq!(last_exception(&survived), None);
        assert_eq!(last_exception(FRAMES), None);

        let long = format!("shop.Error: {}\n{FRAMES}", "账".repeat(1_000));
        assert_eq!(last_exception(&long).unwrap().chars().count(), CHARS_MAX);
    }
}
