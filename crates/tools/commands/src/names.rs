//! Replaces internal ids by names in the text that a person reads.
//!
//! Outside the built-in environment, the id of a resource is `NAME--TAG`, where the tag is a hash of its scope. Statuses,
//! alerts and logs know only ids. The CLI shows `web--buvoex4bgxyx` as `emei/loans/dev/web`, so that two resources with
//! the same name stay distinct. A hash cannot be reversed, so the first id makes the CLI list the scopes from the API.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use dujiang_types::Scope;
use dujiang_types::scope::ID_SEPARATOR;

/// The length of the tag in an id `NAME--TAG`, where the tag is a hash of the resource's scope. A word with any other
/// text after `--` is not taken for an id, and causes no request.
const TAG_LEN: usize = 12;

/// The beginnings of the operation names in which version 0.1 put a unit's id, such as `failover-web--buvoex4bgxyx-2`.
/// Such a name looks like the name of a process, but commands find the operation only under its full name.
const OPERATION_PREFIXES: [&str; 2] = ["failover-", "remedy-"];

/// The commands that messages suggest, and whose next word names a resource in the scope that `--scope` selects. `KIND`
/// stands for any one word.
const COMMANDS_WITH_A_NAME: [&str; 19] = [
    "app restore",
    "db import finalize",
    "db psql",
    "db rebuild",
    "db reindex",
    "db request-write",
    "db sessions",
    "db upgrade",
    "db upgrade finalize",
    "delete KIND",
    "describe KIND",
    "get KIND",
    "logs --unit",
    "machine stop",
    "move",
    "rollout promote",
    "undelete KIND",
    "unit allow-failover",
    "unit force-promote",
];

/// Scopes by their tags, for turning ids back into names. A tag is the hash of a scope that follows `--` in the id of a
/// resource.
type Scopes = BTreeMap<String, Scope>;

static LIST_SCOPES: OnceLock<Box<dyn Fn() -> Vec<Scope> + Send + Sync>> = OnceLock::new();
static SCOPES: OnceLock<Scopes> = OnceLock::new();

/// Sets the function that lists the platform's scopes. [`replace_ids`] calls it once, at the first id.
pub fn look_up_scopes_with(list: impl Fn() -> Vec<Scope> + Send + Sync + 'static) {
    LIST_SCOPES.get_or_init(|| Box::new(list));
}

/// Makes `text` readable by replacing each internal id, such as `web--buvoex4bgxyx`, by `SCOPE/NAME`. The first id
/// makes the CLI list the scopes from the API.
///
/// A suggested command must still run when it is copied, so `dujiang db reindex web--buvoex4bgxyx` becomes
/// `dujiang db reindex web --scope emei/loans/dev`.
///
/// An id stays if its scope is unknown, or if a name would not work in its place: in a file path, a host name, a quoted
/// value such as a label of a metric, or any other position in a `dujiang` command.
pub fn replace_ids(text: &str) -> String {
    replace_with(text, &|tag| SCOPES.get_or_init(look_up).get(tag).cloned())
}

/// Replaces the ids of resources in `scope`, and in the scopes that contain it, by their bare names. This suits a row that
/// already shows `scope`.
pub(crate) fn shorten_within(scope: &Scope, text: &str) -> String {
    let scopes = by_tag(std::slice::from_ref(scope));
    replace_with(text, &|tag| scopes.get(tag).map(|_| Scope::PLATFORM))
}

fn look_up() -> Scopes {
    // The caller may be inside an async runtime, where a second runtime cannot start.
    let thread = std::thread::spawn(|| LIST_SCOPES.get().map(|list| list()));
    by_tag(&thread.join().ok().flatten().unwrap_or_default())
}

/// Indexes `scopes`, and the scopes that contain them, by their tags: the hashes that follow `--` in ids. The built-in
/// scopes have no tag, and are left out.
fn by_tag(scopes: &[Scope]) -> Scopes {
    let tagged = scopes.iter().flat_map(Scope::lineage).filter_map(|scope| {
        let tag = scope.id_of("").strip_prefix(ID_SEPARATOR)?.to_owned();
        Some((tag, scope))
    });
    tagged.collect()
}

fn replace_with(text: &str, scope_of: &dyn Fn(&str) -> Option<Scope>) -> String {
    let mut result = String::with_capacity(text.len());
    // Inside a `dujiang` command, the offset in `result` at which the command's words begin.
    let mut command_start = None;
    let mut rest = text;

    while let Some((token, after)) = split_token(rest) {
        match token {
            "dujiang" if after.starts_with(' ') => command_start = Some(result.len() + token.len()),
            "`" | "\n" => command_start = None,
            _ => {}
        }

        let is_quoted = result.ends_with('"') && after.starts_with('"');
        let name = match command_start {
            _ if is_quoted => None,
            Some(start) => {
                let before = result.get(start..).unwrap_or_default();
                arguments_for(token, before, after, scope_of)
            }
            None => name_for(token, scope_of),
        };
        result.push_str(name.as_deref().unwrap_or(token));
        rest = after;
    }

    result
}

/// Splits `text` into its first token and the rest, for the search for ids; `None` if `text` is empty. A token is a
/// word, a color sequence or one other character. A word includes the punctuation of paths and URLs.
fn split_token(text: &str) -> Option<(&str, &str)> {
    let is_in_word =
        |character: char| character.is_ascii_alphanumeric() || "-_./:@".contains(character);
    let length = match text.chars().next()? {
        '\x1b' => text.find('m').map_or(1, |end| end + 1),
        first if is_in_word(first) => text
            .find(|character| !is_in_word(character))
            .unwrap_or(text.len()),
        first => first.len_utf8(),
    };

    Some(text.split_at(length))
}

/// Converts an id in a `dujiang` command to the arguments `NAME --scope SCOPE`. `before` is the command between
/// `dujiang` and `word`, and `after` is the text that follows `word`.
///
/// Returns `None` if `word` is no id, if its scope is unknown, or if the arguments might not mean the same resource.
fn arguments_for(
    word: &str,
    before: &str,
    after: &str,
    scope_of: &dyn Fn(&str) -> Option<Scope>,
) -> Option<String> {
    let (name, tag) = word.split_once(ID_SEPARATOR)?;
    if tag.len() != TAG_LEN || name.is_empty() || name.contains(['/', '.', ':', '@', '_']) {
        return None;
    }

    let words: Vec<&str> = before.split_whitespace().collect();
    let takes_name = COMMANDS_WITH_A_NAME.iter().any(|command| {
        let expected: Vec<&str> = command.split(' ').collect();
        let mut pairs = expected.iter().zip(&words);
        expected.len() == words.len()
            && pairs.all(|(expected, actual)| *expected == "KIND" || expected == actual)
    });
    let rest_of_command = after.split(['`', '\n']).next().unwrap_or_default();
    if !takes_name || !before.ends_with(' ') || rest_of_command.contains("--scope") {
        return None;
    }

    // `shorten_within` gives the platform scope for a bare name. In a command, a bare name may mean another resource.
    let scope = scope_of(tag).filter(|scope| !scope.is_platform())?;
    Some(format!("{name} --scope {scope}"))
}

/// Makes one word readable by replacing the internal id in it by `SCOPE/NAME`. The word may be `ID`, `PLURAL/ID`, or
/// the name of a process, such as `ID-0`, `ID-0@HOST` or `ID-cache`. Returns `None` for any other word, or if the scope
/// is unknown.
fn name_for(word: &str, scope_of: &dyn Fn(&str) -> Option<Scope>) -> Option<String> {
    let (head, tail) = word.split_once(ID_SEPARATOR)?;
    let (plural, name) = head.split_at(head.find('/').map_or(0, |slash| slash + 1));
    let (tag, suffix) = tail.split_at_checked(TAG_LEN)?;

    let is_name = !name.is_empty() && !name.contains(['/', '.', ':', '@', '_']);
    let process = suffix.trim_end_matches(['.', ':']).split('@').next()?;
    let is_process_part =
        |part: &str| matches!(part, "cache" | "proxy" | "volume") || part.parse::<u16>().is_ok();
    let mut parts = process.split('-');
    let is_whole_id = parts.next() == Some("") && parts.all(is_process_part);
    // PostgreSQL logs `ROLE@DATABASE`, where both are ids. Those are the engine's own names.
    if !is_name || !is_whole_id || suffix.contains(ID_SEPARATOR) || plural.starts_with(['/', '.']) {
        return None;
    }

    let has_prefix = |prefix: &&str| name.starts_with(*prefix);
    if !process.is_empty() && OPERATION_PREFIXES.iter().any(has_prefix) {
        return None;
    }

    Some(format!("{plural}{}{suffix}", scope_of(tag)?.path_of(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaces the ids in a text in which DEV, UAT and PROJECT stand for the ids of `web` in three scopes.
    fn replace(template: &str) -> (String, String) {
        let [dev, uat, project] = ["emei/loans/dev", "emei/loans/uat", "emei/loans"]
            .map(|path| path.parse::<Scope>().unwrap());
        let text = template
            .replace("DEV", &dev.id_of("web"))
            .replace("UAT", &uat.id_of("web"))
            .replace("PROJECT", &project.id_of("web"));

        let scopes = by_tag(&[dev, uat]);
        let replaced = replace_with(&text, &|tag| scopes.get(tag).cloned());
        (text, replaced)
    }

    #[test]
    fn shows_ids_as_distinct_names() {
        for (template, expected) in [
            (
                "DEV calls UAT.",
                "emei/loans/dev/web calls emei/loans/uat/web.",
            ),
            ("PROJECT: 失败", "emei/loans/web: 失败"),
            (
                "unit=DEV (DEV-0@h1)",
                "unit=emei/loans/dev/web (emei/loans/dev/web-0@h1)",
            ),
            ("DEV-cache", "emei/loans/dev/web-cache"),
            ("applications/DEV", "applications/emei/loans/dev/web"),
            ("\x1b[36mDEV\x1b[0m", "\x1b[36memei/loans/dev/web\x1b[0m"),
            (
                "`dujiang status` shows DEV",
                "`dujiang status` shows emei/loans/dev/web",
            ),
        ] {
            assert_eq!(replace(template).1, expected);
        }
    }

    #[test]
    fn gives_a_suggested_command_the_name_and_the_scope() {
        for (template, expected) in [
            (
                "run `dujiang db rebuild DEV --dc a` for UAT",
                "run `dujiang db rebuild web --scope emei/loans/dev --dc a` for emei/loans/uat/web",
            ),
            (
                "stop it first: dujiang machine stop UAT",
                "stop it first: dujiang machine stop web --scope emei/loans/uat",
            ),
            (
                "`dujiang describe pipeline PROJECT`, `dujiang status --scope emei`",
                "`dujiang describe pipeline web --scope emei/loans`, `dujiang status --scope emei`",
            ),
        ] {
            assert_eq!(replace(template).1, expected);
        }
    }

    #[test]
    fn never_leaves_a_bare_name_in_a_command() {
        let dev: Scope = "emei/loans/dev".parse().unwrap();
        let text = format!("run `dujiang delete unit {}`", dev.id_of("web"));
        assert_eq!(shorten_within(&dev, &text), text);
    }

    #[test]
    fn shortens_only_the_ids_of_the_own_scope() {
        let dev: Scope = "emei/loans/dev".parse().unwrap();
        let other = "emei/loans/uat".parse::<Scope>().unwrap().id_of("web");
        let text = format!("{},{other}", dev.id_of("web"));
        assert_eq!(shorten_within(&dev, &text), format!("web,{other}"));
    }

    #[test]
    fn keeps_what_the_user_may_copy() {
        for template in [
            "next: dujiang db finalize DEV",
            "run `dujiang db rebuild DEV --scope emei/loans/uat`",
            "run `dujiang app restore shop --unit DEV`",
            "run `dujiang operation watch failover-DEV-2`",
            "run `dujiang db psql web--aaaaaaaaaaaa`",
            "/var/lib/units/DEV and log/DEV-0.log",
            "https://DEV.example.com/ or DEV:8080",
            "up{application=\"DEV\"}",
            "backup-DEV-0190f3 --asynchronous",
            "failover-DEV-2 and operations/remedy-DEV-412",
            "web--aaaaaaaaaaaa",
        ] {
            let (text, replaced) = replace(template);
            assert_eq!(replaced, text);
        }
    }
}
