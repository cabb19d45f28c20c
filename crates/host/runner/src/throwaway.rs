//! The throwaway environment of a step: the application with an empty database and cache, on the loopback interface.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::application::process::RELEASE;
use dujiang_api::config::refers_to_setting;
use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_api::unit::migration::Migration;
use dujiang_program::variables::{Invocation, SettingValues, Variables, expand};
use dujiang_release::project::Project;
use dujiang_service::files;
use dujiang_service::retry::Retry;

use crate::error::RunError;
use crate::log::Log;
use crate::step::{self, POLL_INTERVAL, ProcessGroup};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A temporary instance of the application with an empty database and cache, for a step's tests. Dropping this value
/// stops all its processes.
pub(crate) struct Throwaway<'a, F> {
    command: F,
    log: &'a Log,
    processes: Vec<ProcessGroup>,
    /// The environment variables for the test step and the temporary application: `APP_URL`, at which the application
    /// listens, and bindings such as `DATABASE_URL` and `REDIS_URL`.
    pub(crate) env: BTreeMap<&'static str, String>,
}

/// Reserves a port until this process exits, which happens at the end of its build.
fn free_port() -> Result<String, RunError> {
    dujiang_service::ports::reserve()
        .map(|port| port.to_string())
        .map_err(|error| RunError::NoFreePort { error })
}

/// The `bin` directory of the newest PostgreSQL server that Debian has installed. An empty path if there is none.
fn postgres_dir() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path().join("bin"));
    versions
        .filter(|dir| dir.join("initdb").exists())
        .max()
        .unwrap_or_default()
}

/// Writes a file, and returns its path.
fn write(dir: &Path, name: &str, text: &str) -> Result<String, RunError> {
    let path = dir.join(name);
    fs::write(&path, text)
        .map(|()| path.display().to_string())
        .map_err(RunError::Io)
}

impl<'a, F: Fn(&str) -> Command> Throwaway<'a, F> {
    /// Starts the database and cache that the project declares, applies the migrations, and runs the release command
    /// and the application. `command` creates a `Command` in the project's directory, and `dir` is emptied and receives
    /// the state.
    pub(crate) fn start(
        command: F,
        dir: &Path,
        project: &Project,
        migrations: &[Migration],
        log: &'a Log,
    ) -> Result<Self, RunError> {
        let mut this = Self {
            command,
            log,
            processes: Vec::new(),
            env: BTreeMap::new(),
        };
        let password = uuid::Uuid::new_v4().to_string();
        files::remove_dir(dir).and_then(|()| fs::create_dir(dir))?;
        if let Some(options) = &project.database {
            this.start_database(dir, &password, options, migrations)?;
        }

        if project.cache.is_some() {
            let port = free_port()?;
            let config = write(
                dir,
                "redis.conf",
                &format!(
                    "bind 127.0.0.1\nport {port}\nrequirepass {password}\nsave \"\"\nloglevel warning\n"
                ),
            )?;
            this.serve(
                if Path::new("/usr/bin/valkey-server").exists() {
                    "valkey-server"
                } else {
                    "redis-server"
                },
                &[&config],
                &port,
            )?;
            this.env
                .insert("REDIS_URL", format!("redis://:{password}@127.0.0.1:{port}"));
            this.env.extend([
                ("REDIS_HOST", "127.0.0.1".to_owned()),
                ("REDIS_PORT", port),
                ("REDIS_PASSWORD", password.clone()),
            ]);
        }

        let port = free_port()?;
        let settings = write(dir, "settings.json", "{}")?;
        let mut template = project.template();
        this.env.extend([
            ("HOST", "127.0.0.1".to_owned()),
            ("PORT", port.clone()),
            ("APP_URL", format!("http://127.0.0.1:{port}")),
        ]);
        this.env.extend([
            ("CONFIG_FILE", settings.clone()),
            ("SECRETS_FILE", settings),
        ]);

        // A build has no access to the application's settings.
        for value in template
            .env
            .values_mut()
            .filter(|value| refers_to_setting(value))
        {
            value.clone_from(&password);
        }

        if let Some(release) = template.processes.get(RELEASE) {
            let words = this.env_arguments(&template.with_command(&release.command))?;
            this.run("env", &words.iter().map(String::as_str).collect::<Vec<_>>())?;
        }
        if !template.command.is_empty() {
            let words = this.env_arguments(&template)?;
            this.serve(
                "env",
                &words.iter().map(String::as_str).collect::<Vec<_>>(),
                &port,
            )?;
        }
        Ok(this)
    }

    /// The arguments with which `env` runs the template's program.
    fn env_arguments(&self, template: &InstanceTemplate) -> Result<Vec<String>, RunError> {
        let bindings: Variables = self
            .env
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect();
        let Invocation { args, mut env } = expand(template, &bindings, &SettingValues::default())
            .map_err(std::io::Error::other)?;
        // The command inherits the bindings.
        env.retain(|name, _| template.env.contains_key(name) || !bindings.contains_key(name));

        let variables = env.iter().map(|(name, value)| format!("{name}={value}"));
        Ok(variables
            .chain([template.command.clone()])
            .chain(args)
            .collect())
    }

    fn start_database(
        &mut self,
        dir: &Path,
        password: &str,
        options: &DatabaseOptions,
        migrations: &[Migration],
    ) -> Result<(), RunError> {
        let port = free_port()?;
        let data = dir.join("postgres").display().to_string();
        let program = |name: &str| postgres_dir().join(name).display().to_string();
        let password_file = format!("--pwfile={}", write(dir, "password", password)?);
        let args = [
            "-D",
            &data,
            "-Uapp",
            "-Ascram-sha-256",
            "-N",
            "--no-instructions",
            &password_file,
        ];

        self.run(
            "sh",
            &[
                &["-c", r#""$0" "$@" > /dev/null"#, &program("initdb")],
                &args[..],
                &options.initdb_args()[..],
            ]
            .concat(),
        )?;

        let args = [
            "-D",
            &data,
            "-p",
            &port,
            "-k",
            "",
            "-h127.0.0.1",
            "-F",
            "--log-min-messages=fatal",
        ];
        self.serve(&program("postgres"), &args, &port)?;

        let ready = format!("{} -qh 127.0.0.1 -p {port}", program("pg_isready"));
        self.run(
            "sh",
            &["-c", &format!("until {ready}; do sleep 0.05; done")],
        )?;
        let variables = [
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", port.as_str()),
            ("PGUSER", "app"),
            ("PGDATABASE", "postgres"),
            ("PGPASSWORD", password),
        ];
        self.env
            .extend(variables.map(|(name, value)| (name, value.to_owned())));

        // `app` is the superuser of this server, and can switch to any role.
        let roles = options
            .roles
            .iter()
            .filter(|name| *name != "app")
            .map(|name| format!("CREATE ROLE \"{name}\""));
        let extensions = options
            .extensions
            .iter()
            .map(|name| format!("CREATE EXTENSION \"{name}\""));
        for sql in roles.chain(extensions) {
            self.run(
                &program("psql"),
                &[
                    "-qX",
                    "-h127.0.0.1",
                    "-p",
                    &port,
                    "-Uapp",
                    "-c",
                    &sql,
                    "postgres",
                ],
            )?;
        }

        for migration in migrations {
            let file = write(dir, &format!("{}.sql", migration.version), &migration.sql)?;
            let mode = if migration.is_transactional() {
                "-qX1"
            } else {
                "-qX"
            };
            let args = [
                mode,
                "-vON_ERROR_STOP=1",
                "-h127.0.0.1",
                "-p",
                &port,
                "-Uapp",
                "-f",
                &file,
                "postgres",
            ];

            self.run(&program("psql"), &args)?;
        }

        self.set_database_urls(&port, password);
        Ok(())
    }

    /// A build has no standby, so all URLs lead to the same server.
    fn set_database_urls(&mut self, port: &str, password: &str) {
        let jdbc_url =
            format!("jdbc:postgresql://127.0.0.1:{port}/postgres?user=app&password={password}");
        let url = format!("postgresql://app:{password}@127.0.0.1:{port}/postgres");
        self.env.extend([
            ("DATABASE_STANDBY_URL", url.clone()),
            ("JDBC_DATABASE_STANDBY_URL", jdbc_url.clone()),
            ("DATABASE_URL", url),
            ("JDBC_DATABASE_URL", jdbc_url),
        ]);
    }

    fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = (self.command)(program);
        command.args(args).envs(&self.env);
        command
    }

    fn run(&self, program: &str, args: &[&str]) -> Result<(), RunError> {
        step::run(self.command(program, args), START_TIMEOUT, self.log).map_err(|cause| {
            RunError::Setup {
                program: program.to_owned(),
                cause,
            }
        })
    }

    /// Starts a server for the temporary test environment, and waits until it accepts connections on `port`. Fails if
    /// the server exits, or does not listen within 60 seconds.
    fn serve(&mut self, program: &str, args: &[&str], port: &str) -> Result<(), RunError> {
        let mut group = ProcessGroup::start(self.command(program, args), self.log)?;
        let mut retry = Retry::every(POLL_INTERVAL).within(START_TIMEOUT);
        while TcpStream::connect(format!("127.0.0.1:{port}")).is_err() {
            if !matches!(group.child.try_wait(), Ok(None)) || !retry.pause_blocking() {
                return Err(RunError::NotListening {
                    program: program.to_owned(),
                    arguments: args.join(" "),
                });
            }
        }

        self.processes.push(group);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dujiang_program::variables::ExpansionError;

    use super::*;
    use crate::log::Mask;

    const HOSTILE: &str = "a$HOME  * `echo b` $(echo c) '; echo d; ' \"; echo e; \" \\\n#";

    /// What a real shell prints for a script in which `$(a.b)` has the value.
    fn printed(shell: &str, script: &str, value: &str) -> Result<String, ExpansionError> {
        let template = InstanceTemplate {
            command: shell.to_owned(),
            args: vec!["-ec".to_owned(), script.to_owned()],
            env: Variables::from([("a.b".to_owned(), "$(config.v)".to_owned())]),
            ..InstanceTemplate::default()
        };
        let settings = SettingValues {
            config: Variables::from([("v".to_owned(), value.to_owned())]),
            ..SettingValues::default()
        };

        let Invocation { args, env } = expand(&template, &Variables::new(), &settings)?;
        let output = Command::new(shell).args(args).envs(env).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn shell_gets_a_value_as_data() {
        for (script, expected) in [
            ("printf '<%s>' $(a.b) x$(a.b)$(a.b)", "<@><x@@>"),
            (
                r#"printf '<%s>' "it's $(a.b)" 'a "$(a.b)'"#,
                r#"<it's @><a "@>"#,
            ),
            (
                r#"printf '<%s>' \' "\"$(a.b)" '\' $(a.b)"#,
                r#"<'><"@><\><@>"#,
            ),
            (
                r#"printf '<%s>' "$(printf %s $(a.b) '$(a.b)') $(a.b)""#,
                "<@@ @>",
            ),
            (
                "# it's $(a.b)\nprintf '<%s>' a#'$(a.b)' ${none:-$(a.b)}",
                "<a#@><@>",
            ),
            ("A=$(a.b) printenv A", "@\n"),
            (r#"printf '<%s>' '$$(a.b)' "\$(a.b)""#, "<$(a.b)><$(a.b)>"),
        ] {
            for shell in ["/bin/sh", "bash"] {
                for value in [HOSTILE, ""] {
                    let output = printed(shell, script, value).unwrap();
                    assert_eq!(output, expected.replace('@', value), "{shell}: {script}");
                }
            }
        }
    }

    #[test]
    fn script_that_evaluates_text_gets_only_plain_words() {
        for script in [
            "eval echo $(a.b)",
            "exec /bin/bash -c 'echo $(a.b)'",
            "echo echo $(a.b) | sh; true",
            "echo $(($(a.b) * 1))",
            "echo `echo $(a.b)`",
            "cat <<'END'\n$(a.b)\nEND",
        ] {
            assert_eq!(printed("sh", script, "8080").unwrap(), "8080\n", "{script}");

            let variable = "a.b".to_owned();
            let refusal = ExpansionError::EvaluatedValue { variable };
            assert_eq!(printed("sh", script, HOSTILE), Err(refusal), "{script}");
        }
    }

    #[test]
    fn release_command_of_a_build_gets_a_value_as_data() {
        let dir = tempfile::tempdir().unwrap();
        let yaml = "name: a\nenv: {V: '`echo b`  *'}";
        let procfile = "release: printf %s $(V) > out\nworker: true";
        let project = Project::parse_with(yaml, Some(procfile)).unwrap();
        let log = Log::new(tempfile::tempfile().unwrap(), Mask::new([].into_iter()));

        let command = |program: &str| {
            let mut command = Command::new(program);
            command.current_dir(&dir);
            command
        };
        Throwaway::start(command, &dir.path().join("state"), &project, &[], &log).unwrap();

        let output = fs::read_to_string(dir.path().join("out")).unwrap();
        assert_eq!(output, "`echo b`  *");
    }
}
