//! What a runtime needs to know to run one process of an application.

use std::collections::BTreeMap;
use std::ops::Range;

use dujiang_api::application::Application;
use dujiang_api::application::instances::{InstanceSet, InstanceTemplate};
use dujiang_api::application::member_set::binding_variables;
use dujiang_api::application::process::ProcessType;
use dujiang_api::application::workload::Connector;
use dujiang_api::bindings::{CONFIG_FILE, POD_SETTINGS_DIR, SECRETS_FILE};
use dujiang_api::protocol::report::Dependency;
use dujiang_program::environment::Ports;
use dujiang_program::variables::{ExpansionError, Invocation, SettingValues, Variables, expand};
use dujiang_types::headers::ENV_SUPERVISED;
use dujiang_types::{AppId, Secret};

use crate::numbers;

/// The name of the file among [`Workload::credentials`] that holds the application's certificate and private key.
pub const IDENTITY_FILE: &str = "identity.pem";
/// The file among [`Workload::credentials`] that holds the passwords of an application that uses the SDK.
pub const KEYRING_FILE: &str = "keyring.json";
/// The file among [`Workload::credentials`] that lists the units of an application that uses the SDK.
pub const UNITS_FILE: &str = "units.json";

/// One revision of a process that runs once in the whole platform.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SingletonProcess {
    /// The UID of the process's application.
    pub application_uid: String,
    /// The name of the process, such as `web`.
    pub process: String,
    /// The application's revision.
    pub revision: u64,
}

/// One process type of one application revision on one host, such as the web server, a worker or a one-off command,
/// with everything that is needed to run its instances.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    /// The ID of the application to which the workload belongs. The names of the workload's instances begin with this
    /// ID.
    pub name: AppId,
    /// The application to which the workload belongs.
    pub application: std::sync::Arc<Application>,
    /// The set of instances of the revision that the workload runs.
    pub set: InstanceSet,
    /// Whether the process is a web server, a worker or a one-off command.
    pub process_type: ProcessType,
    /// The name of the process, or the ID of a command's task.
    pub process: String,
    /// The instance numbers of the workload. For example, `0..2` means the instances `shop-0` and `shop-1` of the
    /// application `shop`.
    pub numbers: Range<u16>,
    /// The command, image, variables and limits of the workload's instances.
    pub template: InstanceTemplate,
    /// The dependency that new instances must wait for, if any. Running instances are left alone meanwhile.
    pub waits_for: Option<Dependency>,
    /// The contents of the credential files for the sidecar or the SDK, such as the certificate, by file name. Empty
    /// until the host has the credentials.
    pub credentials: BTreeMap<&'static str, Secret>,
    /// The contents of the files with the application's configuration and secrets, which the program reads, by file
    /// name.
    pub settings: BTreeMap<&'static str, Secret>,
    /// The password with which the application's program authenticates to its own sidecar.
    pub token: Secret,
    /// The secret access key of the application's bucket.
    pub bucket_secret: Secret,
}

impl Workload {
    pub(crate) fn connector(&self) -> Connector {
        self.application.spec.workload().connector()
    }

    /// The names of the workload's instances, such as `shop-0`.
    pub fn instance_names(&self) -> impl Iterator<Item = String> {
        let numbers = self.numbers.clone();
        numbers.map(|number| format!("{}-{number}", self.name))
    }

    /// The singleton that this workload runs, if any.
    pub fn singleton(&self) -> Option<SingletonProcess> {
        self.template.singleton.then(|| SingletonProcess {
            application_uid: self.application.metadata.uid.clone(),
            process: self.process.clone(),
            revision: self.set.revision,
        })
    }

    /// Whether the sidecar starts the program through the launcher, as for a singleton or a member.
    pub(crate) fn has_launcher(&self) -> bool {
        let is_stateful = self.template.singleton || self.template.members.is_some();
        is_stateful && self.process_type != ProcessType::Command
    }

    /// Whether the workload's Pods get [instance numbers](crate::numbers).
    pub(crate) fn has_numbers(&self) -> bool {
        self.connector() == Connector::Sidecar && self.template.members.is_none()
    }

    /// The arguments and environment variables of the program in a Pod, with references to bindings, configuration and
    /// secrets expanded to their current values. An SDK application's values are not expanded. Empty for a
    /// program with a launcher, whose sidecar expands the values.
    pub(crate) fn invocation(&self) -> Result<Invocation, ExpansionError> {
        let template = &self.template;
        if self.has_launcher() {
            return Ok(Invocation::default());
        }
        if self.connector() == Connector::Sdk {
            let mut env = template.env.clone();
            env.insert(ENV_SUPERVISED.to_owned(), "1".to_owned());
            return Ok(Invocation {
                args: template.args.clone(),
                env,
            });
        }

        let name = self.name.as_str();
        let ports = Ports::of(template);
        let mut bindings = ports.environment(name, &self.token.0, POD_SETTINGS_DIR);
        bindings.insert("HOME".to_owned(), "/tmp".to_owned());
        if self.has_numbers() {
            bindings.extend(numbers::placeholders());
        }
        if template.bucket.is_some() {
            bindings.extend(ports.bucket_environment(name, &self.bucket_secret.0));
        }

        let values = |file: &str| -> Variables {
            self.settings
                .get(file)
                .and_then(|json| serde_json::from_str(&json.0).ok())
                .unwrap_or_default()
        };
        let settings = SettingValues {
            config: values(CONFIG_FILE),
            secrets: values(SECRETS_FILE),
        };

        let mut used = self.application.status.bindings.clone();
        used.retain(|name, _| template.uses.contains_key(name));
        bindings.extend(binding_variables(
            self.application.name(),
            &used,
            &settings.secrets,
        ));
        expand(template, &bindings, &settings)
    }

    /// The program's arguments and variables as they are passed to the kubelet. An argument that changed during
    /// expansion may hold a credential, so it is replaced by a reference to a variable from the Secret.
    pub(crate) fn pod_invocation(&self) -> Option<PodInvocation> {
        let Invocation { mut args, mut env } = self.invocation().ok()?;
        for (index, (arg, original)) in args.iter_mut().zip(&self.template.args).enumerate() {
            if *arg == *original {
                *arg = literal(original);
            } else {
                let variable = format!("DUJIANG_ARGUMENT_{index}");
                let value = std::mem::replace(arg, format!("$({variable})"));
                env.insert(variable, value);
            }
        }

        Some(PodInvocation::new(args, env))
    }
}

/// The arguments and variables of a program, as the kubelet assembles them.
#[derive(Default)]
pub(crate) struct PodInvocation {
    pub(crate) args: Vec<String>,
    /// The variables that come from the Pod's number.
    pub(crate) numbered: Vec<String>,
    /// The variables that come from the workload's Secret.
    pub(crate) secret: Variables,
    /// The variables whose value contains the Pod's number, each as references to variables of the other two kinds.
    pub(crate) composed: Variables,
}

impl PodInvocation {
    fn new(args: Vec<String>, env: Variables) -> Self {
        let placeholders = numbers::placeholders();
        let mut invocation = Self {
            args,
            ..Self::default()
        };

        for (name, value) in env {
            if placeholders.get(&name) == Some(&value) {
                invocation.numbered.push(name);
            } else if placeholders.values().any(|word| value.contains(word)) {
                let references = invocation.references(&name, &value, &placeholders);
                invocation.composed.insert(name, references);
            } else {
                invocation.secret.insert(name, value);
            }
        }
        invocation
    }

    /// Splits the `value` of a variable at its placeholders. The other parts may be secret, so they become variables.
    fn references(&mut self, name: &str, mut value: &str, placeholders: &Variables) -> String {
        let mut references = Vec::new();
        while !value.is_empty() {
            let found = placeholders.iter().filter_map(|(variable, word)| {
                let (before, after) = value.split_once(word)?;
                Some((before, Some(variable), after))
            });
            let first = found.min_by_key(|(before, ..)| before.len());
            let (before, variable, after) = first.unwrap_or((value, None, ""));

            if !before.is_empty() {
                let part = format!("DUJIANG_PART_{}_{name}", references.len());
                references.push(format!("$({part})"));
                self.secret.insert(part, before.to_owned());
            }
            references.extend(variable.map(|variable| format!("$({variable})")));
            value = after;
        }
        references.concat()
    }
}

/// Escapes `$` as `$$`, so that the kubelet does not expand `$(NAME)` in the text.
pub(crate) fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_with_the_number_keeps_its_secret_parts_out_of_the_pod() {
        let mut env = numbers::placeholders();
        let url = format!("mq://a:pw@b/?client={}&x", env["INSTANCE_NUMBER"]);
        env.insert("URL".to_owned(), url);

        let invocation = PodInvocation::new(Vec::new(), env);
        assert_eq!(invocation.numbered.len(), 3);
        assert_eq!(
            invocation.composed["URL"],
            "$(DUJIANG_PART_0_URL)$(INSTANCE_NUMBER)$(DUJIANG_PART_2_URL)"
        );
        assert!(
            invocation
                .secret
                .values()
                .eq(["mq://a:pw@b/?client=", "&x"])
        );
    }
}
