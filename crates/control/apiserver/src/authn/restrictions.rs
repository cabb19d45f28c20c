//! Applies the security settings to a genuine credential: where it may be used from, and what its holder must do first.
//!
//! The settings are read at each request, so a stricter setting also restricts the sessions and tokens that exist.

use std::collections::BTreeSet;
use std::net::IpAddr;

use dujiang_access::{Action, Grant, duty};
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::{Code, Scope};

use super::sessions::ActiveSession;

/// Refuses a user who has a role for the whole platform and is outside the administrators' networks, and an account that
/// has roles of two duties. `session` is `None` for a certificate.
///
/// An operator certificate always works on a control host, so that a wrong list of networks can be corrected.
pub(super) fn check_person(
    cluster: &Cluster,
    caller: &Caller,
    session: Option<&ActiveSession>,
) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    let security = &cache.settings().security;

    let is_on_control_host = || {
        let mut hosts = cache.control_hosts();
        caller.from.is_loopback() || hosts.any(|host| host.address == caller.from)
    };
    if !(caller.has_certificate() && is_on_control_host()) {
        // The account's roles count, because staff can limit a token to one tenant.
        let grants = session.map_or(&caller.grants, |active| &active.user.value.roles);
        check_address(cluster, grants, caller.from)?;
    }

    // Admission prevents such an account, but a restore or a concurrent change can still produce one.
    if security.separates_duties()
        && let Some(account) = persons::cached(&cache, &caller.name)?.account
        && let Err(conflict) = duty::check(&account.roles)
    {
        let detail = format!("{conflict}; ask a security administrator to change your roles");
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    Ok(())
}

/// Fails if `grants` include a role for the whole platform, and `from` is outside the administrators' networks.
pub(crate) fn check_address(
    cluster: &Cluster,
    grants: &BTreeSet<Grant>,
    from: IpAddr,
) -> ApiResult<()> {
    let is_staff = grants.iter().any(|grant| grant.covers(&Scope::PLATFORM));
    if !is_staff || admits_staff_from(cluster, from) {
        return Ok(());
    }

    let detail =
        format!("the platform's staff cannot work from {from}; use the administrators' network");
    Err(ApiError::new(Code::Forbidden, detail))
}

/// Whether the platform's staff may work from the address `from`. The address of a trusted load balancer never counts as
/// inside the administrators' networks, because it stands for a client that the load balancer has not named.
pub(crate) fn admits_staff_from(cluster: &Cluster, from: IpAddr) -> bool {
    let cache = cluster.unguarded_snapshot();
    let settings = cache.settings();
    if settings.security.administrator_networks.is_empty() {
        return true;
    }

    let proxies = &settings.proxies;
    let mut ranges = proxies.proxy_protocol.iter().chain(&proxies.forwarded_for);
    settings.security.admits_administrator_from(from) && !ranges.any(|range| range.contains(from))
}

/// Whether the user must choose a password before doing anything else: the password is a one-time password, or the user
/// has opened this login session with a password that has expired.
pub(crate) fn must_change_password(cluster: &Cluster, active: &ActiveSession) -> bool {
    let user = &active.user.value;
    let session = &active.session;
    let max_age = cluster
        .unguarded_snapshot()
        .settings()
        .security
        .password_max_age();
    let is_expired = max_age.is_some_and(|max| user.has_expired_password(max, cluster.now()));

    user.must_change || is_expired && session.scope.is_none() && !session.sign_in.is_federated
}

/// Whether the platform requires a second factor, and this person's credential was obtained without one.
pub(crate) fn must_enroll(cluster: &Cluster, active: &ActiveSession) -> bool {
    let cache = cluster.unguarded_snapshot();

    cache.settings().security.requires_second_factor()
        && !active.user.value.service
        && !active.session.sign_in.has_second_factor
}

/// Limits a user who must first change the password or enroll a second factor to the requests that are needed for that.
pub(super) fn check_session(
    cluster: &Cluster,
    active: &ActiveSession,
    action: Action,
) -> ApiResult<()> {
    if matches!(
        action,
        Action::SessionsRead | Action::SessionsDelete | Action::PasswordsChange
    ) {
        return Ok(());
    }

    if must_change_password(cluster, active) {
        return Err(ApiError::new(
            Code::PasswordExpired,
            "change it with POST /v1/session/password",
        ));
    }

    if action != Action::SecondFactorsChange && must_enroll(cluster, active) {
        return Err(ApiError::new(
            Code::SecondFactorRequired,
            "enroll an authenticator app in the console, and sign in with its code",
        ));
    }

    Ok(())
}
