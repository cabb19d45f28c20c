//! The defaults of an application's spec that depend on the stored application.
//!
//! Most programs were written for one server, so a new application is a singleton. An existing application keeps its
//! form, because a deployment that only changes the code must not change how many copies of that code run.

use crate::application::ApplicationSpec;
use crate::application::paths::Paths;
use crate::application::route::KeySource;

impl ApplicationSpec {
    /// Fills in `singleton`, for the application and for each worker, `cache.durable` and `paths`. `stored` is the spec
    /// that this spec replaces.
    pub fn inherit(&mut self, stored: Option<&Self>) {
        if self.is_placeholder() || self.sdk || self.members.is_some() {
            return;
        }
        let stored = stored.filter(|stored| !stored.is_placeholder());

        if self.singleton.is_none() {
            let is_sharded = self.routes.iter().any(|route| route.key != KeySource::None);
            self.singleton = match stored {
                Some(stored) if stored.singleton != Some(true) => stored.singleton,
                _ => Some(!is_sharded),
            };
        }

        // A worker that followed its application keeps following, and a worker that differed keeps its own value.
        let is_singleton = self.singleton == Some(true);
        let was_singleton = stored.is_some_and(|stored| stored.singleton == Some(true));
        for (name, process) in &mut self.processes {
            if process.singleton.is_some() || !process.is_worker(name) {
                continue;
            }

            let earlier = stored.and_then(|stored| stored.processes.get(name));
            process.singleton = match earlier.filter(|earlier| earlier.is_worker(name)) {
                Some(earlier) if earlier.is_singleton() != was_singleton => earlier.singleton,
                Some(earlier) if !is_singleton && !earlier.is_singleton() => earlier.singleton,
                _ => is_singleton.then_some(true),
            };
        }

        // Workers usually take their jobs from the cache, and an ordinary cache is emptied at every move.
        let holds_data = self.worker_count() > 0 || stored.is_some_and(Self::has_durable_cache);
        if let Some(cache) = self.cache.as_mut().filter(|_| holds_data) {
            cache.durable.get_or_insert(true);
        }

        if stored.is_none_or(|stored| stored.paths.is_some()) {
            self.paths.get_or_insert_with(Paths::new);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(fields: &Value) -> ApplicationSpec {
        let mut spec = json!({"command": "a", "instances": 1, "routes": []});
        for (name, value) in fields.as_object().unwrap() {
            spec[name] = value.clone();
        }
        serde_json::from_value(spec).unwrap()
    }

    /// A spec with a worker. `null` omits `singleton`.
    fn with_worker(web: Option<bool>, worker: Option<bool>) -> Value {
        json!({"singleton": web, "processes": {"beat": {"command": ["b"], "singleton": worker}}})
    }

    #[test]
    fn new_application_is_a_singleton_unless_it_declares_otherwise() {
        let keyed = json!({"routes": [{"prefix": "/", "key": {"in": "home"}}]});
        let placeholder = spec(&json!({"command": "", "suspended": true}));

        for (fields, expected) in [
            (json!({}), true),
            (json!({"singleton": false}), false),
            (json!({"sdk": true}), false),
            (keyed, false),
        ] {
            for stored in [None, Some(&placeholder)] {
                let mut new = spec(&fields);
                new.inherit(stored);
                assert_eq!(new.is_singleton(), expected, "{fields}");
            }
        }

        let mut unchanged = placeholder.clone();
        unchanged.inherit(None);
        assert_eq!(unchanged, placeholder);
    }

    #[test]
    fn omitted_value_is_kept_and_workers_follow_their_application() {
        let (yes, no) = (Some(true), Some(false));

        // The stored and the written values of the application and its worker, and whether each is then a singleton.
        for (stored, written, expected) in [
            (None, (None, None), (true, true)),
            (None, (no, None), (false, false)),
            (None, (None, no), (true, false)),
            (None, (no, yes), (false, true)),
            (Some((None, None)), (None, None), (false, false)),
            (Some((yes, None)), (None, None), (true, false)),
            (Some((yes, None)), (yes, None), (true, false)),
            (Some((None, yes)), (None, None), (false, true)),
            (Some((yes, yes)), (None, None), (true, true)),
            (Some((yes, yes)), (no, None), (false, false)),
            (Some((no, None)), (yes, None), (true, true)),
        ] {
            let old = stored.map(|(web, worker)| spec(&with_worker(web, worker)));
            let mut new = spec(&with_worker(written.0, written.1));
            new.inherit(old.as_ref());

            let found = (new.is_singleton(), new.processes["beat"].is_singleton());
            assert_eq!(found, expected, "{stored:?} to {written:?}");
        }
    }

    #[test]
    fn cache_is_durable_with_workers_unless_it_declares_otherwise() {
        let cached = |durable: Option<bool>, has_worker: bool| {
            let mut fields = if has_worker {
                with_worker(None, None)
            } else {
                json!({})
            };
            fields["cache"] = json!({"memory_mib": 16, "durable": durable});
            spec(&fields)
        };
        let durable = cached(Some(true), false);

        for (mut new, stored, expected) in [
            (cached(None, false), None, false),
            (cached(None, true), None, true),
            (cached(Some(false), true), None, false),
            (cached(None, false), Some(&durable), true),
        ] {
            new.inherit(stored);
            assert_eq!(new.has_durable_cache(), expected);
        }
    }

    #[test]
    fn unchanged_application_of_an_earlier_version_stays_as_stored() {
        let stored = spec(&with_worker(None, None));
        let mut written = stored.clone();
        written.inherit(Some(&stored));
        assert_eq!(written, stored);

        written.inherit(None);
        assert_eq!(written.paths, Some(Paths::new()));
    }
}
