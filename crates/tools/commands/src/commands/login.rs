//! `dujiang login`: obtains and stores the CLI's access token.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_access::Grant;
use dujiang_access::api::{AccessTokenRequest, AccessTokenResponse, Session};
use dujiang_client::{Client, Method, Request};
use dujiang_service::text_file;
use dujiang_types::{Code, Failure};
use jiff::Timestamp;
use reqwest::Url;
use serde_json::json;

use super::context::warn_if_bypassed;
use crate::config_file::{ConfigFile, LOCAL, NamedContext};
use crate::context::Context;
use crate::format::parse_duration;
use crate::login::{self, Login};
use crate::progress::prompt;
use crate::{output, scopes};

/// The URL of the console at which `dujiang login` signs in if no URL is given.
const CONSOLE: &str = "http://127.0.1.1:7080";
/// The timeout of a sign-in request, which allows for password hashing on a busy server.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Sign in, so that later commands run with your roles
///
/// Prompts for user name, password and, if enrolled, a TOTP code, and stores an expiring token in
/// `$XDG_CONFIG_HOME/dujiang/contexts.json`. A one-time password must be replaced. Service accounts use --with-token.
///
/// The login becomes the current context, named by --context or after the user. Its default scope is --scope, the one
/// that it had before, or the innermost one that contains all of the user's roles.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang login --user li
  dujiang login https://console.example.com --ca-file /etc/ssl/ca.pem --user li
  ssh -N -L 7080:127.0.1.1:7080 platform-host &      tunnel to a console without TLS
  dujiang login http://localhost:7080 --user li --ttl 1h
  dujiang login --with-token < deploy.token          service account; see `dujiang user token`")]
pub struct Args {
    /// URL of the console
    #[arg(value_name = "URL", default_value = CONSOLE)]
    console: String,
    /// PEM file with the CA certificate that verifies the console
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// User name [default: prompt]
    #[arg(long)]
    user: Option<String>,
    /// Lifetime of the token
    #[arg(long, value_name = "TIME", default_value = "12h", value_parser = parse_duration)]
    ttl: Duration,
    /// Read a token from standard input instead of prompting for a password
    #[arg(long, conflicts_with_all = ["user", "ttl"])]
    with_token: bool,
}

/// Signs in with a password or a token, and stores the access token as the CLI's current context.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let ca_file = resolve_ca_file(args)?;
    let console = args.console.trim_end_matches('/').to_owned();
    let mut config = ConfigFile::load()?;

    let (login, roles) = if args.with_token {
        let token = text_file::read_up_to(io::stdin(), 1)
            .map_err(|error| Failure::because("cannot read the token", &error))?;

        let token = required("token", token.trim().to_owned())?;
        let login = Login {
            console,
            ca_file,
            user: String::new(),
            token,
            expires_at: Timestamp::UNIX_EPOCH,
        };
        let session: Session = context.call(login.client()?.get("/v1/session"))?;

        let login = Login {
            user: session.user,
            expires_at: session.expires_at.unwrap_or_default(),
            ..login
        };
        (login, session.roles)
    } else {
        let user = match &args.user {
            Some(user) => user.clone(),
            None => required("name", prompt("Name: ")?)?,
        };
        context.block_on(sign_in(console, ca_file, user, args.ttl))?
    };

    let name = context.name().unwrap_or(&login.user).to_owned();
    if name == LOCAL {
        return Err(Failure::usage(format!("the context {LOCAL} is reserved"))
            .hint("choose another name with --context"));
    }

    let previous_scope = config.contexts.get(&name).map(|previous| &previous.scope);
    let scope = context
        .explicit_scope()
        .or(previous_scope)
        .cloned()
        .unwrap_or_else(|| scopes::default_for(&roles));
    let stored = NamedContext {
        login: Some(login.clone()),
        scope: scope.clone(),
    };
    config.contexts.insert(name.clone(), stored);
    config.current = name;
    config.save()?;

    warn_if_bypassed(context);
    output::line(format_args!(
        "signed in as {} until {:.0}",
        login.user, login.expires_at
    ))?;
    if !scope.is_platform() {
        output::line(format_args!("the default scope is {scope}"))?;
    }

    Ok(())
}

/// Checks that the console's URL is safe for sending a password, and returns the absolute path of the CA file that
/// verifies it. An HTTPS URL requires `--ca-file`. Plain HTTP is accepted only for loopback addresses, and gives
/// `None`.
fn resolve_ca_file(args: &Args) -> Result<Option<PathBuf>, Failure> {
    let url = &args.console;
    let parsed = Url::parse(url).ok();
    let host = parsed.as_ref().and_then(Url::host_str).unwrap_or_default();
    let is_loopback = host == "localhost"
        || host
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback());

    match (parsed.as_ref().map(Url::scheme), &args.ca_file) {
        // Later commands may run in another working directory.
        (Some("https"), Some(file)) => std::path::absolute(file)
            .map(Some)
            .map_err(|error| Failure::because(format!("cannot resolve {}", file.display()), &error)),
        (Some("https"), None) => Err(Failure::usage(format!("no CA certificate was given for {url}"))
            .hint("pass one, for example --ca-file /etc/ssl/ca.pem")),
        (Some("http"), _) if is_loopback => Ok(None),
        _ => Err(Failure::usage(format!("{url} is neither HTTPS nor a loopback address"))
            .hint("the password would be sent unencrypted; use https:// or an SSH tunnel (see --help)")),
    }
}

/// Refuses an empty answer, which the server would count as a failed attempt.
fn required(what: &str, answer: String) -> Result<String, Failure> {
    if answer.is_empty() {
        return Err(Failure::usage(format!("the {what} is empty"))
            .hint("give each answer on a line of its own, and check the command or the file that supplies the answers"));
    }
    Ok(answer)
}

/// Prompts for a password, without showing what the user types. If standard input is not a terminal, reads the password
/// from it like any other answer.
fn prompt_password(label: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() {
        return prompt(label);
    }
    rpassword::prompt_password(label)
        .map_err(|error| Failure::because("cannot read the password", &error))
}

/// A cookie session with the console's server, like a browser's. `dujiang login` uses it only to replace a one-time
/// password and to create the CLI's access token.
struct ConsoleSession {
    client: Client,
    cookie: String,
    details: Session,
}

impl ConsoleSession {
    async fn from_response(client: &Client, response: reqwest::Response) -> Result<Self, Failure> {
        let cookie = response
            .headers()
            .get("set-cookie")
            .and_then(|value| value.to_str().ok()?.split(';').next())
            .unwrap_or_default()
            .to_owned();
        let details = response
            .json()
            .await
            .map_err(|error| Failure::because("cannot decode the session", &error))?;

        Ok(Self {
            client: client.clone(),
            cookie,
            details,
        })
    }

    fn request(&self, method: Method, path: &str) -> Request {
        self.client
            .request(method, path)
            .header("cookie", &self.cookie)
            .header("x-csrf-token", &self.details.csrf)
            .timeout(TIMEOUT)
    }

    /// Prompts for a new password to replace the one-time password `old`, and changes it. Returns the new session,
    /// which replaces this session.
    async fn change_password(self, old: &str) -> Result<Self, Failure> {
        let new = prompt_password("New password: ")?;
        if new.is_empty() || prompt_password("Repeat it: ")? != new {
            let message = format!("{} has a one-time password", self.details.user);
            return Err(Failure::rejected(message).hint("enter the same new password twice"));
        }

        let passwords = json!({"old": old, "new": new});
        let response = self
            .request(Method::POST, "/v1/session/password")
            .body(&passwords)
            .send()
            .await?;
        Self::from_response(&self.client, response).await
    }
}

/// Signs `user` in, and returns a login with a new access token that lasts for `ttl`, and the user's roles. Prompts for
/// the password and, where needed, for a TOTP code and a new password. The console session that creates the token is
/// closed again.
async fn sign_in(
    console: String,
    ca_file: Option<PathBuf>,
    user: String,
    ttl: Duration,
) -> Result<(Login, BTreeSet<Grant>), Failure> {
    let http = login::http(ca_file.as_deref())?.build();
    let http = http.map_err(|error| Failure::because("cannot create an HTTP client", &error))?;
    let client = Client::with_http(std::slice::from_ref(&console), http);
    let password = required("password", prompt_password("Password: ")?)?;
    let open_session = async |code: String| {
        let credentials = json!({"user": user, "password": password, "code": code});
        client
            .request(Method::POST, "/v1/session")
            .body(&credentials)
            .timeout(TIMEOUT)
            .send()
            .await
    };

    let response = match open_session(String::new()).await {
        Err(dujiang_client::Error::Problem(problem)) if problem.code == Code::CodeRequired => {
            open_session(required("TOTP code", prompt("TOTP code: ")?)?).await?
        }
        Err(error) if error.status().is_none() => {
            return Err(Failure::from(error).hint("check the console's URL and --ca-file"));
        }
        response => response?,
    };

    let mut session = ConsoleSession::from_response(&client, response).await?;
    if session.details.must_change_password {
        session = session.change_password(&password).await?;
    }

    let request = AccessTokenRequest {
        label: format!("dujiang login on {}", dujiang_service::proc::hostname()),
        roles: session.details.roles.clone(),
        ttl_s: u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX),
    };

    let created = session
        .request(Method::POST, &format!("/v1/users/{user}/tokens"))
        .body(&request)
        .json()
        .await;
    drop(session.request(Method::DELETE, "/v1/session").send().await);

    let AccessTokenResponse { token, secret, .. } = created?;
    let login = Login {
        console,
        ca_file,
        user,
        token: secret,
        expires_at: token.expires_at,
    };

    Ok((login, session.details.roles))
}
