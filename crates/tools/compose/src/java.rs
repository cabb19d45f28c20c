//! Recognizes a container that only runs a JAR on a JDK, which the hosts can do without an image.

use std::path::{Path, PathBuf};

use crate::container::{Container, join, mebibytes, short_name};
use crate::error::Problem;
use crate::variables::{Unset, Variables, expand};

#[rustfmt::skip]
const JDK_NAMES: &[&str] = &["corretto", "dragonwell", "java", "jdk", "jre", "liberica", "sapmachine", "semeru", "temurin", "zulu"];

#[derive(Debug)]
pub(crate) struct Java {
    /// The JAR in the project.
    pub(crate) archive: PathBuf,
    pub(crate) version: Option<u16>,
    pub(crate) options: Vec<String>,
    /// The working directory in the container.
    pub(crate) workdir: PathBuf,
}

pub(crate) fn is_jdk(image: &str) -> bool {
    let mut words = short_name(image)
        .split(['-', '_'])
        .map(|word| word.trim_end_matches(char::is_numeric));
    words.any(|word| JDK_NAMES.iter().any(|name| word.ends_with(name)))
}

/// The feature release in a name such as `eclipse-temurin:17-jre`, `java:1.8` or `dragonwell17:latest`.
fn version_of(image: &str) -> Option<u16> {
    let name = image.split('@').next()?.rsplit('/').next()?;
    let numbers = name
        .split(|character: char| !character.is_ascii_digit())
        .filter_map(|digits| digits.parse().ok());
    { numbers }.find(|number| (6..100).contains(number))
}

/// The words of the container's command from `java` on. A wait before `java` is dropped.
fn java_words(container: &Container, environment: &Variables) -> Option<Vec<String>> {
    let built = container.dockerfile.as_ref();
    let entrypoint = container
        .entrypoint
        .clone()
        .or(built.map(|built| built.entrypoint.clone()));
    let inherited = built
        .filter(|_| container.entrypoint.is_none())
        .map(|built| built.command.clone());
    let mut words = [
        entrypoint.unwrap_or_default(),
        container.command.clone().or(inherited).unwrap_or_default(),
    ]
    .concat();

    if let [shell, option, script, ..] = &words[..]
        && shell.ends_with("sh")
        && option == "-c"
    {
        let script = script
            .replace("\\\r\n", " ")
            .replace("\\\n", " ")
            .replace(';', " ; ");
        words = shlex::split(&expand(&script, environment, Unset::Empty).ok()?)?;
    }

    let is_wait = |word: &String| {
        ["sleep", "exec", "&&", ";"].contains(&word.as_str())
            || word.trim_end_matches('s').parse::<u32>().is_ok()
    };
    let words: Vec<String> = words.into_iter().skip_while(is_wait).collect();
    Path::new(words.first()?).ends_with("java").then_some(words)
}

impl Java {
    /// Whether each word of `text` has become an option.
    pub(crate) fn has_all(&self, text: &str) -> bool {
        let has = |word: &str| {
            self.options.iter().any(|option| {
                option == word
                    || option.strip_prefix("-D") == word.strip_prefix("--").or(Some(word))
            })
        };
        text.split_whitespace().all(has)
    }

    pub(crate) fn of(container: &Container, environment: &Variables) -> Result<Self, Problem> {
        let built = container
            .dockerfile
            .as_ref()
            .and_then(|built| built.workdir.clone());
        let workdir = container
            .workdir
            .as_ref()
            .map(PathBuf::from)
            .or(built)
            .unwrap_or_else(|| "/".into());

        let words = java_words(container, environment).ok_or(Problem::JavaCommand)?;
        let position = words
            .iter()
            .skip(1)
            .position(|word| !word.starts_with('-'))
            .ok_or(Problem::JavaCommand)?
            + 1;
        let mut options = words[1..position].to_vec();
        options.retain(|option| option != "-jar");
        for argument in &words[position + 1..] {
            // Spring reads a system property like an argument.
            let property = argument
                .strip_prefix("--")
                .filter(|property| property.contains('='));
            options.push(format!("-D{}", property.ok_or(Problem::JavaCommand)?));
        }

        let inside = join(&workdir, &words[position]);
        let archive = container
            .files()
            .into_iter()
            .rev()
            .find_map(|(source, target)| {
                let rest = inside.strip_prefix(target).ok()?;
                Some(
                    source
                        .components()
                        .chain(rest.components())
                        .collect::<PathBuf>(),
                )
            });
        let archive = archive
            .filter(|_| words.contains(&"-jar".to_owned()))
            .ok_or(Problem::JavaCommand)?;
        if !archive.is_file() {
            return Err(Problem::Missing(archive));
        }

        Ok(Self {
            version: version_of(&container.base),
            archive,
            options,
            workdir,
        })
    }
}

/// The largest heap that `-Xmx` sets anywhere in `texts`.
pub(crate) fn heap_mib<'a>(texts: impl Iterator<Item = &'a String>) -> Option<u32> {
    let words = texts.flat_map(|text| text.split_whitespace());
    words
        .filter_map(|word| mebibytes(word.strip_prefix("-Xmx")?))
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jdk_and_its_version_follow_from_the_name() {
        for (image, version) in [
            ("openjdk:17", Some(17)),
            (
                "registry.example:5000/base/eclipse-temurin:21.0.3_9-jre",
                Some(21),
            ),
            ("anapsix/alpine-java:8_server-jre", Some(8)),
            ("java:1.8", Some(8)),
            ("dragonwell17:latest", Some(17)),
            ("amazoncorretto", None),
        ] {
            assert!(is_jdk(image), "{image}");
            assert_eq!(version_of(image), version, "{image}");
        }
        assert!(!is_jdk("shop/orders:17-jdk") && !is_jdk("javascript-shop"));
    }
}
