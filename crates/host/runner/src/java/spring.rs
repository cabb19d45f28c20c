//! Chooses the variables and the probe of a Spring Boot application, by the rules in `spring.yaml`.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_release::project::Project;
use serde::Deserialize;

const WEB_SERVERS: [&str; 4] = [
    "tomcat-embed-core-",
    "jetty-server-",
    "undertow-core-",
    "spring-webflux-",
];

/// The start of the file name of Spring Cloud Gateway's library, and the variable for its `trusted-proxies`. Version 4.3
/// has renamed the properties. The first entry that matches applies.
const TRUSTED_PROXIES: [(&str, &str); 6] = [
    (
        "spring-cloud-gateway-server-webmvc-",
        "SPRING_CLOUD_GATEWAY_SERVER_WEBMVC_TRUSTEDPROXIES",
    ),
    (
        "spring-cloud-gateway-server-mvc-4.3.",
        "SPRING_CLOUD_GATEWAY_SERVER_WEBMVC_TRUSTEDPROXIES",
    ),
    (
        "spring-cloud-gateway-server-mvc-",
        "SPRING_CLOUD_GATEWAY_MVC_TRUSTEDPROXIES",
    ),
    (
        "spring-cloud-gateway-server-webflux-",
        "SPRING_CLOUD_GATEWAY_SERVER_WEBFLUX_TRUSTEDPROXIES",
    ),
    (
        "spring-cloud-gateway-server-4.3.",
        "SPRING_CLOUD_GATEWAY_SERVER_WEBFLUX_TRUSTEDPROXIES",
    ),
    (
        "spring-cloud-gateway-server-",
        "SPRING_CLOUD_GATEWAY_TRUSTEDPROXIES",
    ),
];

/// A default that applies if all of its conditions hold.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Rule {
    /// The application has one of these libraries.
    with: Vec<String>,
    /// The application has none of these libraries.
    without: Vec<String>,
    web_server: Option<bool>,
    declares: Option<Feature>,
    /// The application uses exactly one service of this class.
    uses: Option<String>,
    probe: Option<String>,
    env: BTreeMap<String, String>,
    /// Variables that get the value of a variable of an earlier rule.
    copies: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Feature {
    Cache,
    Database,
    OpenTelemetry,
}

/// What a Spring Boot application gets unless its `dujiang.yaml` says otherwise.
#[derive(Debug, Default)]
pub(super) struct Defaults {
    pub(super) env: BTreeMap<String, String>,
    pub(super) probe: Option<String>,
    /// Whether the application has neither a web server nor routes, like a consumer of messages.
    pub(super) is_worker: bool,
}

pub(super) fn has_any(libraries: &[&str], prefixes: &[impl AsRef<str>]) -> bool {
    prefixes.iter().any(|prefix| {
        libraries
            .iter()
            .any(|name| name.starts_with(prefix.as_ref()))
    })
}

/// Spring reads `SERVER_FORWARD_HEADERS_STRATEGY` and `server.forward-headers-strategy` as the same property.
pub(super) fn property(name: &str) -> String {
    name.replace(['_', '.', '-'], "").to_lowercase()
}

pub(super) fn has_web_server(libraries: &[&str]) -> bool {
    has_any(libraries, &WEB_SERVERS)
}

impl Rule {
    fn applies(&self, project: &Project, libraries: &[&str]) -> bool {
        let is_declared = |feature| match feature {
            Feature::Cache => project.cache.is_some(),
            Feature::Database => project.database.is_some(),
            Feature::OpenTelemetry => project.java.as_ref().is_some_and(|java| java.opentelemetry),
        };
        let services = project.template().uses;
        let is_used_once = services
            .values()
            .filter(|class| **class == self.uses)
            .count()
            == 1;

        (self.with.is_empty() || has_any(libraries, &self.with))
            && !has_any(libraries, &self.without)
            && self
                .web_server
                .is_none_or(|wanted| wanted == has_web_server(libraries))
            && self.declares.is_none_or(is_declared)
            && (self.uses.is_none() || is_used_once)
    }
}

/// The defaults for `project`, given the file names of its `libraries` and its packaged configuration files.
pub(super) fn defaults(
    project: &Project,
    libraries: &[&str],
    configuration: &BTreeMap<String, String>,
) -> Defaults {
    let rules: Vec<Rule> =
        dujiang_yaml::parse_foreign(include_str!("spring.yaml")).expect("a test reads the rules");

    let mut probe = None;
    let mut candidates: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for rule in rules
        .into_iter()
        .filter(|rule| rule.applies(project, libraries))
    {
        probe = probe.or(rule.probe);
        for (name, value) in rule.env {
            candidates.entry(name).or_default().insert(value);
        }
        for (name, source) in rule.copies {
            candidates.insert(name, candidates.get(&source).cloned().unwrap_or_default());
        }
    }

    let overridden: BTreeSet<String> = project.env.keys().map(|name| property(name)).collect();

    // If rules disagree, as with two databases, a guess could send writes to the wrong database.
    candidates.retain(|name, values| values.len() == 1 && !overridden.contains(&property(name)));

    if project.java.as_ref().is_some_and(|java| java.keep_jdbc_url) {
        candidates
            .retain(|name, _| !(name.starts_with("SPRING_DATASOURCE_") && name.ends_with("_URL")));
    }

    let mut settings: Vec<String> = configuration.values().map(|text| property(text)).collect();
    settings.extend(overridden);
    if settings.iter().any(|text| may_hide_probe(text)) {
        probe = None;
    }

    // Without this property, recent versions of Spring Cloud Gateway drop the client's address. The pattern is also
    // matched against that address itself. Any address is safe, because the platform removes a client's own headers.
    if let Some((_, name)) = TRUSTED_PROXIES
        .iter()
        .find(|(library, _)| has_any(libraries, &[library]))
        && !settings.iter().any(|text| text.contains("trustedproxies"))
    {
        candidates.insert((*name).to_owned(), [".*".to_owned()].into());
    }

    Defaults {
        env: candidates
            .into_iter()
            .filter_map(|(name, mut values)| Some((name, values.pop_first()?)))
            .collect(),
        probe,
        is_worker: !has_web_server(libraries) && !project.has_routes(),
    }
}

/// Whether settings, in lower case and without separators, may move the health endpoint or switch it off. A wrong probe
/// would fail every rollout, so the application then gets the sidecar's connection check instead.
fn may_hide_probe(text: &str) -> bool {
    let is_unexposed = text.contains("exposure") && !text.contains("health") && !text.contains('*');
    is_unexposed
        || ["contextpath", "basepath", "enabledbydefault"]
            .iter()
            .any(|setting| text.contains(setting))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_passes_the_client_on_unless_its_team_has_chosen_the_proxies() {
        let project = Project::parse("{name: a, java: {}}").unwrap();
        for (library, settings, expected) in [
            ("server-4.2.3", "", Some("TRUSTEDPROXIES")),
            ("server-4.3.0", "", Some("SERVER_WEBFLUX_TRUSTEDPROXIES")),
            (
                "server-webflux-5.1.1",
                "",
                Some("SERVER_WEBFLUX_TRUSTEDPROXIES"),
            ),
            ("server-mvc-4.3.0", "", Some("SERVER_WEBMVC_TRUSTEDPROXIES")),
            ("server-4.3.0", "trusted-proxies: 10.*", None),
        ] {
            let library = format!("spring-cloud-gateway-{library}.jar");
            let configuration = [(String::new(), settings.to_owned())].into();
            let env = defaults(&project, &[&library], &configuration).env;

            let mut names = env
                .keys()
                .filter_map(|name| name.strip_prefix("SPRING_CLOUD_GATEWAY_"));
            assert_eq!(names.next(), expected, "{library}");
        }
    }
}
