//! The `static` settings of a project: a front end that the hosts' nginx serves.

use std::collections::BTreeMap;

use serde::Deserialize;

/// What nginx serves. `mounts` can replace the generated files in `/etc/nginx`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FrontEnd {
    /// The directory with `index.html`.
    pub dir: Option<String>,
    /// The URL of a callee that replaces each path prefix.
    pub proxy: BTreeMap<String, String>,
}

impl FrontEnd {
    /// The first prefix or URL that nginx would not take as one plain word.
    pub(crate) fn invalid_word(&self) -> Option<&String> {
        let is_plain = |text: &str| {
            text.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"/:._-~".contains(&byte))
        };
        let words = self
            .proxy
            .iter()
            .flat_map(|(prefix, url)| [(prefix, "/"), (url, "http://")]);
        { words }.find_map(|(word, start)| {
            (!word.starts_with(start) || !is_plain(word) || word == "/").then_some(word)
        })
    }
}
