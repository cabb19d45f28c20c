//! Expands `$(NAME)` in a program's environment and arguments.
//!
//! As in Kubernetes, an unknown name stays as it is, `$$(NAME)` yields `$(NAME)`, and a result is not expanded again.
//! A value is never shell code: the script of `sh -c` gets a quoted reference to a variable instead of the value.
//! Where no quoting helps, as in `python -c`, only a plain word is inserted.

use std::collections::BTreeMap;

use crate::inline_code::ends_in_code;
use crate::shell_script::{QuoteTracker, evaluates_text, is_plain_word, script_index};
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::config::escaping::{for_url, in_double_quotes};

/// The limit on the total size of the values that an expansion inserts. A short template could otherwise repeat a long
/// value until the agent runs out of memory.
const INSERTED_BYTES_MAX: usize = 128 << 10;

/// The values of environment variables, configuration keys or secrets, by name.
pub type Variables = BTreeMap<String, String>;

/// An application's configuration and secrets, in plain text.
#[derive(Default)]
pub struct SettingValues {
    /// The application's configuration values by key, which replace references of the form `$(config.KEY)`.
    pub config: Variables,
    /// The application's secrets by key, which replace references of the form `$(secret.KEY)`.
    pub secrets: Variables,
}

/// The arguments and environment with which a program is started. The values can contain secrets.
#[derive(Default)]
pub struct Invocation {
    /// The arguments, without the program.
    pub args: Vec<String>,
    /// The bindings, the application's own variables, and the values to which a shell script in `args` refers.
    pub env: Variables,
}

/// The reason why the `$(NAME)` references of a program cannot be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ExpansionError {
    #[error(
        "the variable {variable} needs the {kind} {key}, which is not set; use `dujiang {kind} set`"
    )]
    MissingSetting {
        variable: String,
        kind: &'static str,
        key: String,
    },
    #[error(
        "the references in env and args expand to more than 128 KiB; read large values from CONFIG_FILE"
    )]
    TooLarge,
    #[error(
        "the command could run the value of $({variable}) as code; let the script read the environment variable instead, as a shell does with \"${variable}\""
    )]
    EvaluatedValue { variable: String },
}

/// Expands the template's `env` with `bindings` and `settings`, and then its arguments with the resulting variables.
///
/// `env` overrides any binding except `PORT`, on which the sidecar expects the program.
pub fn expand(
    template: &InstanceTemplate,
    bindings: &Variables,
    settings: &SettingValues,
) -> Result<Invocation, ExpansionError> {
    let mut budget = INSERTED_BYTES_MAX;
    let mut env = bindings.clone();
    for (variable, text) in template.env.iter().filter(|(name, _)| *name != "PORT") {
        let value = substitute_argument(text, &mut budget, &mut |name| {
            let (kind, values, key) = match name.split_once('.') {
                Some(("config", key)) => ("config", &settings.config, key),
                Some(("secret", key)) => ("secret", &settings.secrets, key),
                _ => return Ok(bindings.get(name).cloned()),
            };

            values
                .get(key)
                .cloned()
                .map(Some)
                .ok_or_else(|| ExpansionError::MissingSetting {
                    variable: variable.clone(),
                    kind,
                    key: key.to_owned(),
                })
        })?;
        env.insert(variable.clone(), value);
    }

    let script = script_index(&template.command, &template.args);
    let mut script_values = Variables::new();
    let mut args = Vec::new();
    let mut words = vec![&template.command];
    for (index, arg) in template.args.iter().enumerate() {
        words.push(arg);
        args.push(if script == Some(index) {
            expand_script(arg, &env, &mut script_values, &mut budget)?
        } else if arg.contains("$(") && ends_in_code(&words) {
            substitute(arg, &mut budget, &mut |name, _, _| plain_word(name, &env))?
        } else {
            substitute_argument(arg, &mut budget, &mut |name| Ok(env.get(name).cloned()))?
        });
    }

    env.append(&mut script_values);
    Ok(Invocation { args, env })
}

/// Replaces each `$(NAME)` in a shell script by a reference to a new variable, which is added to `values`.
///
/// The script cannot refer to `NAME` itself, because a shell drops names such as `a.b`, and resets others such as `IFS`.
fn expand_script(
    script: &str,
    env: &Variables,
    values: &mut Variables,
    budget: &mut usize,
) -> Result<String, ExpansionError> {
    if evaluates_text(script) {
        return substitute(script, budget, &mut |name, _, _| plain_word(name, env));
    }

    let mut quotes = QuoteTracker::default();
    let mut values_budget = *budget;
    substitute(script, budget, &mut |name, preceding, following| {
        let variable = format!("DUJIANG_VALUE_{}", values.len());
        let Some((value, reference)) = env.get(name).zip(quotes.reference(preceding, &variable))
        else {
            return Ok(None);
        };

        if quotes.is_in_code() {
            plain_word(name, env)?;
        }

        let value = for_url(preceding, value, following);
        spend(&mut values_budget, &value)?;
        values.insert(variable, value.into_owned());
        Ok(Some(reference))
    })
}

/// Looks up a variable whose value becomes a part of code. Fails unless the value is a plain word.
fn plain_word(name: &str, env: &Variables) -> Lookup {
    match env.get(name) {
        Some(value) if !is_plain_word(value) => Err(ExpansionError::EvaluatedValue {
            variable: name.to_owned(),
        }),
        value => Ok(value.cloned()),
    }
}

/// Expands a variable's value or an argument. In a JSON document, such as `SPRING_APPLICATION_JSON`, the references
/// stand in strings, so their values are escaped.
fn substitute_argument(
    text: &str,
    budget: &mut usize,
    lookup: &mut dyn FnMut(&str) -> Lookup,
) -> Result<String, ExpansionError> {
    let document = match text.split_once('=') {
        Some((option, value)) if option.starts_with('-') => value,
        _ => text,
    };
    let is_json = document.trim_start().starts_with(['{', '['])
        && serde_json::from_str::<serde::de::IgnoredAny>(document).is_ok();

    substitute(text, budget, &mut |name, preceding, following| {
        Ok(lookup(name)?.map(|value| {
            let value = for_url(preceding, &value, following);
            if is_json {
                in_double_quotes(&value)
            } else {
                value.into_owned()
            }
        }))
    })
}

fn spend(budget: &mut usize, inserted: &str) -> Result<(), ExpansionError> {
    *budget = budget
        .checked_sub(inserted.len())
        .ok_or(ExpansionError::TooLarge)?;
    Ok(())
}

/// The result of looking up the name in a `$(NAME)` reference: its value, or `None` if the name is unknown and the
/// reference stays as it is.
type Lookup = Result<Option<String>, ExpansionError>;

/// Replaces each `$(NAME)` by the result of `lookup`, which gets the name, the expanded text before the reference,
/// and the text after the reference.
fn substitute(
    text: &str,
    budget: &mut usize,
    lookup: &mut dyn FnMut(&str, &str, &str) -> Lookup,
) -> Result<String, ExpansionError> {
    let mut result = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("$(") {
        let escaped = before.strip_suffix('$');
        result.push_str(escaped.unwrap_or(before));

        if escaped.is_none()
            && let Some((name, tail)) = after.split_once(')')
            && let Some(value) = lookup(name, &result, tail)?
        {
            spend(budget, &value)?;
            result.push_str(&value);
            rest = tail;
        } else {
            result.push_str("$(");
            rest = after;
        }
    }

    Ok(result + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, ExpansionError> {
        let one = |name: &str, value: &str| Variables::from([(name.to_owned(), value.to_owned())]);
        let template = InstanceTemplate {
            env: one("VALUE", text),
            args: vec!["$(VALUE)".to_owned()],
            ..InstanceTemplate::default()
        };
        let settings = SettingValues {
            config: one("long", &"x".repeat(10_000)),
            secrets: one("a.b", "$(PORT)"),
        };

        let invocation = expand(&template, &one("PORT", "80"), &settings)?;
        assert_eq!(invocation.args[0], invocation.env["VALUE"]);
        Ok(invocation.args.concat())
    }

    #[test]
    fn expands_known_names_once() {
        for (text, expected) in [
            ("a:$(PORT)/$(PORT)", "a:80/80"),
            ("$$(PORT) $$ $PORT", "$(PORT) $$ $PORT"),
            ("$(expr $(PORT) + 1) $(", "$(expr 80 + 1) $("),
            ("$(secret.a.b)", "$(PORT)"),
        ] {
            assert_eq!(expanded(text).unwrap(), expected);
        }
    }

    #[test]
    fn rejects_missing_settings_and_unbounded_growth() {
        assert!(
            expanded("$(secret.other)")
                .unwrap_err()
                .to_string()
                .contains("VALUE needs the secret other")
        );
        assert_eq!(
            expanded(&"$(config.long)".repeat(20)),
            Err(ExpansionError::TooLarge)
        );
    }

    /// Expands a command whose words are separated by `~`, with `value` in the variable `V`.
    fn arguments(line: &str, value: &str) -> Result<Vec<String>, ExpansionError> {
        let mut words = line.split('~').map(str::to_owned);
        let template = InstanceTemplate {
            command: words.next().unwrap(),
            args: words.collect(),
            ..InstanceTemplate::default()
        };
        let bindings = Variables::from([("V".to_owned(), value.to_owned())]);
        Ok(expand(&template, &bindings, &SettingValues::default())?.args)
    }

    #[test]
    fn code_of_an_interpreter_gets_only_plain_words() {
        const VALUE: &str = "'); quit('";

        for line in [
            "python3.11~-c~print('$(V)')",
            "env~A=1~/usr/bin/python~-W~ignore~-uc~print('$(V)')",
            "node~--eval=f('$(V)')",
            "psql~shop~-c~SELECT '$(V)'",
            "sh~-c~exec python -c \"import a; a.run('$(V)')\"",
            "sh~-c~cd a && perl -e 'print \"'$(V)'\"'",
            "sh~-c~A=$(ruby -e \"puts '$(V)'\") b",
            "sh~-c~python -c \"$(cat a) $(V)\"",
            "sh~-c~sed -i \"s/a/$(V)/\" file",
            "sh~-c~echo \"SELECT '$(V)'\" | psql shop",
        ] {
            let variable = "V".to_owned();
            let refusal = ExpansionError::EvaluatedValue { variable };
            assert_eq!(arguments(line, VALUE), Err(refusal), "{line}");
            assert!(arguments(line, "8080").is_ok(), "{line}");
        }

        for line in [
            "python~-c~import sys~$(V)",
            "python~app.py~-c~$(V)",
            "psql~$(V)~-c~SELECT 1",
            "sh~-c~python -c 'init()' && node a.js -p $(V)",
            "sh~-c~awk -v a=$(V) '{print a}' $(V)",
            "sh~-c~echo $(V) | python a.py",
        ] {
            assert!(arguments(line, VALUE).is_ok(), "{line}");
        }
    }

    #[test]
    fn password_stays_a_password_in_a_url() {
        for (text, value, expected) in [
            ("x://u:$(V)@h", "a@b/#密", "x://u:a%40b%2F%23%E5%AF%86@h"),
            ("x://:$(V)@h", "100%", "x://:100%25@h"),
            ("x://u:$(V)@h", "a%40b!", "x://u:a%40b!@h"),
            ("x://h?password=$(V)", "a&b", "x://h?password=a%26b"),
            ("x://h:$(V)", "80/a", "x://h:80/a"),
            ("u:$(V)@tcp(h)", "a/b", "u:a/b@tcp(h)"),
        ] {
            assert_eq!(arguments(&format!("a~{text}"), value).unwrap(), [expected]);
        }
    }

    #[test]
    fn value_stays_a_string_in_json() {
        const VALUE: &str = "a\", \"admin\": \"\\";

        let args = arguments(r#"a~{"password": "$(V)"}"#, VALUE).unwrap();
        let parsed: serde_json::Value = serde_json::from_str(&args[0]).unwrap();
        assert_eq!(parsed, serde_json::json!({"password": VALUE}));
    }
}
