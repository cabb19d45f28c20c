//! `dujiang logout`: revokes and deletes the CLI's access token.

use dujiang_client::Method;
use dujiang_install::Failure;

use crate::context::Context;
use crate::login::Login;
use crate::output;

/// Sign out and revoke the CLI's token
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang logout")]
pub struct Args {}

/// Runs the command.
pub fn run(_: &Args, context: &Context) -> Result<(), Failure> {
    let Some(login) = Login::find().or_else(|_| Login::delete().map(|()| None))? else {
        return output::line("not signed in");
    };

    let revoked = context.block_on(async {
        match login
            .client()?
            .request(Method::DELETE, "/v1/session")
            .send()
            .await
        {
            Err(error) if error.status() != Some(401) => Err(error.into()),
            _ => Ok(()),
        }
    });
    Login::delete()?;

    let expiry = login.expires_at;
    let hint = format!(
        "the token stays valid until {expiry:.0}; revoke it with `dujiang user token delete`"
    );
    revoked.map_err(|failure| failure.hint(hint))?;
    output::line(format_args!("{} is signed out", login.user))
}
