//! Finds a loop that never ends and that sleeps, which is a timer without a library.
//!
//! Indentation shows a loop's body in every language, so no parser is needed. A loop that can end is a retry or a wait.

use super::found::code_lines;

/// The name under which such a loop is reported.
pub const SLEEPING_LOOP: &str = "a loop that sleeps";

/// The first lines of endless loops, without spaces.
const HEADS: [&str; 8] = [
    "whileTrue:",
    "while1:",
    "while(true)",
    "for(;;)",
    "for{",
    "whiletrue;",
    "while:;",
    "whilesleep",
];
/// The words with which a loop ends, or serves a single client.
const EXITS: [&str; 6] = ["break", "return", "raise", "throw", "exit", "yield"];
const SLEEPS: [&str; 4] = ["sleep", "Sleep", "setTimeout", "delay"];

/// The line on which the first such loop of a source file or a script begins.
pub(super) fn sleeping_loop(text: &str) -> Option<usize> {
    let indents: Vec<usize> = text
        .lines()
        .map(|line| line.len() - line.trim_start().len())
        .collect();
    let lines: Vec<(usize, &str)> = code_lines(text)
        .filter(|(_, line)| !line.is_empty())
        .collect();

    (0..lines.len()).find_map(|index| {
        let (number, head) = lines[index];
        if !head.starts_with(['w', 'f']) || !is_head(head) {
            return None;
        }

        let body = lines[index + 1..].iter().take_while(|(inner, line)| {
            indents[inner - 1] > indents[number - 1] || matches!(*line, "{" | "do")
        });
        let words = [head]
            .into_iter()
            .chain(body.map(|(_, line)| *line))
            .flat_map(|line| line.split(|sign: char| !sign.is_alphanumeric() && sign != '_'));
        is_timer(words).then_some(number)
    })
}

/// Whether a command line has such a loop in a shell script.
pub fn has_sleeping_loop(commands: &[Vec<String>]) -> bool {
    (0..commands.len()).any(|index| {
        let Some(start) = commands[index].iter().position(|word| word == "while") else {
            return false;
        };

        let rest = commands[index + 1..].iter().flatten().map(String::as_str);
        let head = &commands[index][start..];
        let words = head.iter().map(String::as_str);
        is_head(&format!("{};", head.concat()))
            && is_timer(words.chain(rest.take_while(|word| *word != "done")))
    })
}

fn is_head(line: &str) -> bool {
    let head = line.replace(' ', "") + ";";
    HEADS.iter().any(|known| head.starts_with(known))
}

/// A loop that only sleeps keeps its process alive, and does nothing that could repeat.
fn is_timer<'a>(words: impl Iterator<Item = &'a str>) -> bool {
    const IDLE: [&str; 12] = [
        "while", "for", "true", "True", ":", "do", "done", "time", "Thread", "asyncio", "await", "",
    ];

    let (mut sleeps, mut works) = (false, false);
    for word in words {
        if EXITS.contains(&word) {
            return false;
        }
        let is_sleep = SLEEPS.contains(&word);
        let is_number = word.starts_with(|sign: char| sign.is_ascii_digit());
        sleeps |= is_sleep;
        works |= !is_sleep && !is_number && !IDLE.contains(&word);
    }
    sleeps && works
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_endless_loop_that_works_and_sleeps_is_a_timer() {
        for (text, expected) in [
            (
                "def a():\n    while True:\n        charge()\n\n        time.sleep(60)\n    return",
                Some(2),
            ),
            (
                "while (true)\n{\n  charge();\n  Thread.sleep(1000);\n}\nreturn;",
                Some(1),
            ),
            (
                "for (;;) {\n  await charge()\n  await new Promise(r => setTimeout(r, 9))\n}",
                Some(1),
            ),
            ("for {\n\tcharge()\n\ttime.Sleep(time.Hour)\n}", Some(1)),
            ("while true\ndo\n  ./charge\n  sleep 60\ndone", Some(1)),
            ("while :; do ./charge; sleep 60; done", Some(1)),
            (
                "while True:\n    if connect():\n        break\n    time.sleep(1)",
                None,
            ),
            ("while True:\n    yield event()\n    time.sleep(1)", None),
            ("while True:\n    handle(queue.get())\ntime.sleep(1)", None),
            ("while True:\n    time.sleep(3600)", None),
            ("while pending():\n    time.sleep(1)", None),
        ] {
            assert_eq!(sleeping_loop(text), expected, "{text}");
        }
    }

    #[test]
    fn finds_the_loop_of_a_command_line() {
        for (script, expected) in [
            ("while true; do ./charge; sleep 60; done", true),
            ("while sleep 60; do ./charge; done", true),
            ("while true; do sleep 1; done; ./serve", false),
            ("while ! ./ready; do sleep 1; done; ./serve", false),
        ] {
            let commands = script
                .split(';')
                .map(|command| command.split_whitespace().map(str::to_owned).collect());
            let commands: Vec<_> = commands.collect();
            assert_eq!(has_sleeping_loop(&commands), expected, "{script}");
        }
    }
}
