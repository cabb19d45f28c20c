//! Closes gaps in test data by acting as both officers. The officers' tokens come from the platform, which issues no
//! such tokens in production.

use dujiang_hooks::environment::Environment;
use dujiang_local::data_dir::{is_local_platform, key_dir};
use dujiang_pki::KeyStore;
use dujiang_types::Failure;
use dujiang_types::auth::AppTokenRequest;
use serde_json::json;
use tokio::process::Command;

use super::steps::{self, SuspendedUnit};
use crate::discrepancies::calls::{Call, connect};

const MAKER: &str = "rehearsal-maker";
const CHECKER: &str = "rehearsal-checker";
const OFFICER_SCOPES: &[&str] = &["corrections:write", "orders:approve", "gaps:dismiss"];
const PROVISIONING_SCOPES: &[&str] = &["staff:write", "gaps:write"];
const REASON: &str = "rehearsal with test data, without records of payouts";

/// The access tokens of the two test officers of the centre who order and approve the dismissal of gaps in a rehearsal.
pub(crate) struct Officers {
    maker: String,
    checker: String,
}

impl Officers {
    /// Registers the two test officers if necessary, waits until all units know the officers, and obtains their tokens.
    pub(crate) async fn register(environment: &Environment) -> Result<Self, Failure> {
        let primaries = connect(environment).await?;

        for name in [MAKER, CHECKER] {
            let query = format!(
                "SELECT EXISTS (SELECT FROM officers WHERE member = '0000' AND officer = '{name}' AND active)"
            );
            let mut is_known = false;
            for primary in &primaries {
                is_known |= primary.value::<bool>("the officers", &query, &[]).await?;
            }

            if !is_known {
                let token = issue(environment, "channel", "rehearsal", PROVISIONING_SCOPES).await?;
                let body = json!({"name": name, "role": "head_office", "branch": "0000"});
                let call = Call::Put(format!("/v1/members/0000/officers/{name}"), body);
                call.send(environment, &token).await.map_err(|failure| {
                    Failure::failed(format!(
                        "{failure}; have the centre register {name} as a head_office officer"
                    ))
                })?;
            }

            for primary in &primaries {
                steps::wait_for(primary, "the officers", &query).await?;
            }
        }

        Ok(Self {
            maker: issue(environment, "officer", MAKER, OFFICER_SCOPES).await?,
            checker: issue(environment, "officer", CHECKER, OFFICER_SCOPES).await?,
        })
    }
}

/// Reopens suspended units on a test platform: checks the ledger's invariants, and dismisses all gaps as two test
/// officers, without any exports of payouts. Returns the number of dismissed gaps.
///
/// A rehearsal reads no loss report. After a promotion without proof, the finding about the unread loss report therefore
/// stays open until [`check_loss_reports`](crate::discrepancies::check_loss_reports) lists the lost writes.
///
/// # Errors
/// In production, with an OIDC provider, if the ledger violates an invariant, or if a verification has found
/// differences from exports.
pub async fn rehearse(environment: &Environment) -> Result<usize, Failure> {
    let units = SuspendedUnit::all(environment).await?;
    if units.is_empty() {
        return Ok(0);
    }

    // Obtain the tokens first. Where the platform issues none, the rehearsal then fails before a verification can pass
    // without records.
    let officers = Box::pin(Officers::register(environment)).await?;

    steps::verify_units(environment, &units, None, REASON).await?;

    steps::dismiss(environment, &officers.maker, REASON).await?;
    steps::approve(environment, &officers.checker, REASON).await
}

/// A token for a principal of the centre: signed with a local platform's key, or else requested through the CLI's current context.
async fn issue(
    environment: &Environment,
    kind: &str,
    subject: &str,
    scopes: &[&str],
) -> Result<String, Failure> {
    if environment.credentials.token_file.is_some() {
        return Err(Failure::usage(
            "a rehearsal needs the platform's tokens, but the bank has an OIDC provider",
        ));
    }

    if is_local_platform(&environment.data) {
        let request = AppTokenRequest::new(
            subject,
            scopes,
            &[("principal_type", kind), ("member", "0000")],
        );
        return KeyStore::open(&key_dir(&environment.data))
            .and_then(|keys| keys.current().token_issuer())
            .and_then(|issuer| issuer.issue(&environment.application, &request))
            .map_err(|error| Failure::because("cannot issue an access token", &error));
    }

    let output = Command::new(environment.cli.with_file_name("dujiang"))
        .args([
            "app-token",
            environment.application.as_str(),
            "--subject",
            subject,
            "--claim=member=0000",
        ])
        .arg(format!("--claim=principal_type={kind}"))
        .arg(format!("--oauth-scope={}", scopes.join(",")))
        .output()
        .await
        .map_err(|error| Failure::because("cannot run `dujiang app-token`", &error))?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::failed(format!(
            "`dujiang app-token` has failed: {}",
            cause.trim()
        )));
    }

    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
