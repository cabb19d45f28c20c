//! Rewrites the values of variables and options: accounts come from the platform's bindings, and passwords from secrets.

use std::collections::BTreeMap;

use dujiang_standards::first_secret_line;

use crate::engine::Service;

/// The settings of one application.
pub(crate) struct Settings<'a> {
    /// The services that the application uses, at most one of each class.
    pub(crate) services: Vec<&'a Service>,
    pub(crate) secrets: BTreeMap<String, String>,
}

impl Settings<'_> {
    /// The variable of a binding that replaces the setting `name`.
    fn binding(&self, name: &str, value: &str) -> Option<&'static str> {
        let upper = name.to_uppercase();
        let words: Vec<&str> = upper.split(['_', '.', '-']).collect();
        let has = |wanted: &[&str]| words.iter().any(|word| wanted.contains(word));
        let ends_with = |wanted: &[&str]| words.last().is_some_and(|word| wanted.contains(word));
        let is_password = ends_with(&["PASS", "PASSWD", "PASSWORD", "PWD"]);

        self.services
            .iter()
            .find_map(|service| match service.spec.class.as_str() {
                // An application can also have a database outside the Compose file, whose account must stay.
                "mariadb" if has(&["MYSQL", "MARIADB", "DB", "DATABASE", "DATASOURCE", "JDBC"]) => {
                    let mut accounts =
                        service.container.environment.iter().filter(|(name, _)| {
                            name.ends_with("_USER") || name.ends_with("_PASSWORD")
                        });
                    let is_own = value == "root"
                        || value.is_empty()
                        || accounts.any(|(_, own)| own == value);
                    let variable = if is_password {
                        "MYSQL_PASSWORD"
                    } else {
                        "MYSQL_USER"
                    };
                    (is_own && (is_password || ends_with(&["USER", "USERNAME"])))
                        .then_some(variable)
                }
                "redis" if has(&["REDIS"]) && is_password => Some("REDIS_PASSWORD"),
                "kafka"
                    if has(&["KAFKA"])
                        && service
                            .container
                            .hostnames
                            .contains(value.split_once(':')?.0) =>
                {
                    Some("KAFKA_BOOTSTRAP_SERVERS")
                }
                _ => None,
            })
    }

    /// The text for `dujiang.yaml`. `None` if the platform sets a variable with this name itself.
    pub(crate) fn value(&mut self, name: &str, value: &str) -> Option<String> {
        if let Some(variable) = self.binding(name, value) {
            return (variable != name).then(|| format!("$({variable})"));
        }
        if name == "PORT" {
            return None;
        }

        if first_secret_line("variables.properties", &format!("{name}={value}")).is_some() {
            let key = name.to_lowercase().replace('_', "-");
            self.secrets.insert(key.clone(), value.to_owned());
            return Some(format!("$(secret.{key})"));
        }
        Some(value.replace("$(", "$$("))
    }

    /// Rewrites an option such as `-DNAME=VALUE` or `--NAME=VALUE`, and keeps any other word.
    pub(crate) fn word(&mut self, word: &str) -> String {
        let setting = word
            .strip_prefix("-D")
            .or(word.strip_prefix("--"))
            .and_then(|setting| setting.split_once('='));
        let rewritten = setting.and_then(|(name, value)| {
            Some(format!("{}{name}={}", &word[..2], self.value(name, value)?))
        });
        rewritten.unwrap_or_else(|| word.to_owned())
    }

    /// Like [`Self::value`], and also for a variable with several options, such as `JAVA_OPTS`.
    pub(crate) fn variable(&mut self, name: &str, value: &str) -> Option<String> {
        if value.starts_with('-') && value.contains('=') && !value.contains(['"', '\'']) {
            return Some(
                Vec::from_iter(value.split_whitespace().map(|word| self.word(word))).join(" "),
            );
        }
        self.value(name, value)
    }
}
