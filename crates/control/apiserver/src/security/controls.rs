//! Judges each control of a security profile from the facts of one assessment. The module is pure.
//!
//! A setting alone does not make a control pass: every control server must also report that it follows the current
//! settings. The number in a control's name is its clause in GB/T 22239-2019.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_access::{Role, duty};
use dujiang_api::settings::Settings;
use dujiang_api::settings::security::{ProfileLimits, SecurityProfile, SecuritySettings};
use dujiang_api::status::diagnosis::{Check, Finding, Outcome};
use dujiang_types::validation::join;
use jiff::{SignedDuration, Timestamp};

use super::idle_accounts::AccountUse;
use super::siem::{Cursor, receiver_name};
use crate::authn::FIRST_USER;

const PASSWORDS: Check = Check("8.1.4.1 a password-change");
const TRANSPORT: Check = Check("8.1.4.8 a transport-encryption");
const SECOND_FACTOR: Check = Check("8.1.4.1 d second-factor");
const DEFAULT_ACCOUNT: Check = Check("8.1.4.2 b default-account");
const IDLE_ACCOUNTS: Check = Check("8.1.4.2 c idle-accounts");
const SEPARATION: Check = Check("8.1.4.2 d separate-administrators");
const LOG_RETENTION: Check = Check("8.1.4.3 c log-retention");
const NETWORKS: Check = Check("8.1.4.4 c administrator-networks");
const STORAGE: Check = Check("8.1.4.8 b encryption-at-rest");
const SIEM: Check = Check("8.1.5.4 d audit-forwarding");

const SET_PROFILE: &str = "set `security.profile` in the platform's settings";
/// How far the forwarding may be behind on a busy platform.
const UNFORWARDED_ENTRIES_MAX: u64 = 100;
/// How late the controller may be in disabling an idle account. It runs once an hour.
const IDLE_GRACE: SignedDuration = SignedDuration::from_hours(2);
/// The share of its size limit from which a log store is about to delete logs before their time.
const LOG_STORE_FULL: f64 = 0.8;
/// The most names that one finding lists.
const NAMES_MAX: usize = 10;

/// What an assessment has read and measured.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) now: Timestamp,
    /// When the assessment was requested. That request is an audit entry, which the SIEM must have received.
    pub(super) requested_at: Timestamp,
    pub(super) settings: Option<Settings>,
    /// The API addresses of the control servers.
    pub(super) servers: Vec<String>,
    pub(super) accounts: Vec<AccountUse>,
    /// The users who have a second factor.
    pub(super) enrolled: BTreeSet<String>,
    pub(super) cursor: Option<Cursor>,
    /// The sequence number of the newest audit entry.
    pub(super) newest_seq: u64,
    /// Each data center's own retention of logs, in days.
    pub(super) logs_days: BTreeMap<String, u16>,
    /// The used share of each host's log store; `None` if the metrics are unavailable.
    pub(super) log_store_usage: Option<Vec<f64>>,
    /// For each port for clients, whether it has refused plain HTTP; `None` if it did not answer.
    pub(super) refuses_plain_http: BTreeMap<SocketAddr, Option<bool>>,
    /// Each host's finding about its encryption at rest.
    pub(super) encryption: Vec<Finding>,
}

impl Facts {
    fn enabled(&self) -> impl Iterator<Item = &AccountUse> {
        let accounts = self.accounts.iter();
        accounts.filter(|account| !account.user.disabled)
    }

    /// The control servers that have not confirmed the current settings.
    fn lagging_servers(&self) -> Vec<&String> {
        let is_current = |server: &str| {
            self.settings.as_ref().is_some_and(|settings| {
                let applied = settings.status.servers.get(server);
                applied.is_some_and(|own| own.observed_generation == settings.metadata.generation)
            })
        };

        let servers = self.servers.iter();
        servers.filter(|server| !is_current(server)).collect()
    }
}

/// Returns one finding for each control of the profile.
pub(super) fn judge(profile: SecurityProfile, facts: &Facts) -> Vec<Finding> {
    let limits = profile.limits();
    let default = SecuritySettings::default();
    let settings = facts.settings.as_ref();
    let security = settings.map_or(&default, |settings| &settings.spec.security);

    let enforced_by_servers = [
        (PASSWORDS, passwords(facts, security, limits)),
        (SECOND_FACTOR, second_factor(facts, security)),
        (IDLE_ACCOUNTS, idle_accounts(facts, security, limits)),
        (SEPARATION, separation(facts, security)),
        (NETWORKS, networks(security)),
    ];

    let lagging = facts.lagging_servers();
    let mut findings = Vec::new();
    for (check, finding) in enforced_by_servers {
        findings.push(
            if finding.outcome == Outcome::Passed && !lagging.is_empty() {
                check.not_examined(
                    format!(
                        "these control servers have not confirmed the settings: {}",
                        names(&lagging)
                    ),
                    "start these servers, and try again",
                )
            } else {
                finding
            },
        );
    }

    findings.extend([
        default_account(facts),
        log_retention(facts, security, limits),
        transport(facts),
        storage(facts),
        forwarding(facts, security),
    ]);
    findings.sort_by(|first, second| first.check.cmp(&second.check));
    findings
}

fn names(all: &[impl std::fmt::Display]) -> String {
    let more = if all.len() > NAMES_MAX { ", ..." } else { "" };
    format!("{}{more}", join(all.iter().take(NAMES_MAX)))
}

fn in_days(duration: SignedDuration) -> i64 {
    duration.as_hours() / 24
}

fn passwords(facts: &Facts, security: &SecuritySettings, limits: ProfileLimits) -> Finding {
    let remembered = security.remembered_passwords();
    let max_age = security.password_max_age();
    let Some(max_age) = max_age.filter(|age| in_days(*age) <= limits.password_max_age_days.into())
    else {
        let days = limits.password_max_age_days;
        let detail = format!("a password can be used for more than {days} days");
        return PASSWORDS.failed(detail, SET_PROFILE);
    };
    if remembered < limits.password_history.into() {
        return PASSWORDS.failed("a recent password can be chosen again", SET_PROFILE);
    }

    let expired = facts
        .enabled()
        .filter(|account| account.user.has_expired_password(max_age, facts.now));
    PASSWORDS.passed(format!(
        "passwords expire after {} days, and the last {remembered} are refused; accounts that must change theirs now: {}",
        in_days(max_age),
        expired.count()
    ))
}

fn second_factor(facts: &Facts, security: &SecuritySettings) -> Finding {
    if !security.requires_second_factor() {
        return SECOND_FACTOR.failed("a password alone is enough to sign in", SET_PROFILE);
    }

    // Until its owner enrolls, whoever knows an account's password can enroll.
    let unprotected: Vec<&String> = facts
        .enabled()
        .filter(|account| !account.user.password.is_empty())
        .map(|account| &account.name)
        .filter(|name| !facts.enrolled.contains(*name))
        .collect();
    if unprotected.is_empty() {
        SECOND_FACTOR.passed(
            "every account with a password has a second factor; operator certificates and service accounts use none",
        )
    } else {
        SECOND_FACTOR.failed(
            format!(
                "these accounts have no second factor yet: {}",
                names(&unprotected)
            ),
            "ask their owners to sign in to the console, or disable the accounts",
        )
    }
}

fn default_account(facts: &Facts) -> Finding {
    if facts.enabled().any(|account| account.name == FIRST_USER) {
        DEFAULT_ACCOUNT.failed(
            "the installer's account admin is enabled",
            "give each administrator an account, and run `dujiang user disable admin`",
        )
    } else {
        DEFAULT_ACCOUNT.passed("the installer's account admin is disabled or deleted")
    }
}

fn idle_accounts(facts: &Facts, security: &SecuritySettings, limits: ProfileLimits) -> Finding {
    let max = security.idle_account_max();
    let Some(max) = max.filter(|max| in_days(*max) <= limits.idle_account_days.into()) else {
        let days = limits.idle_account_days;
        let detail = format!("an account can be unused for more than {days} days");
        return IDLE_ACCOUNTS.failed(detail, SET_PROFILE);
    };

    let overdue: Vec<&String> = facts
        .enabled()
        .filter(|account| account.idle.is_some_and(|idle| idle > max + IDLE_GRACE))
        .map(|account| &account.name)
        .collect();
    if overdue.is_empty() {
        let days = in_days(max);
        IDLE_ACCOUNTS.passed(format!(
            "accounts are disabled after {days} days without use, and none is overdue"
        ))
    } else {
        IDLE_ACCOUNTS.failed(
            format!("these idle accounts are still enabled: {}", names(&overdue)),
            "read the error of idle-accounts in `dujiang controllers`",
        )
    }
}

fn separation(facts: &Facts, security: &SecuritySettings) -> Finding {
    if !security.separates_duties() {
        return SEPARATION.failed(
            "an administrator also manages accounts and reads the audit log",
            SET_PROFILE,
        );
    }

    let mut holders = Vec::new();
    for role in [
        Role::Administrator,
        Role::SecurityAdministrator,
        Role::Auditor,
        Role::Approver,
    ] {
        let people: Vec<&String> = facts
            .enabled()
            .filter(|account| {
                let user = &account.user;
                user.roles.contains(&role.into())
                    && user.is_activated()
                    && duty::check(&user.roles).is_ok()
            })
            .map(|account| &account.name)
            .collect();
        if people.is_empty() {
            return SEPARATION.failed(
                format!("no person with the role {role} has signed in"),
                "create the account with `dujiang user create`, and let its owner sign in",
            );
        }
        holders.push(people);
    }

    // Without another person's approval, the administrator could join a control host, and so obtain the CA keys.
    if let [person] = holders[0][..]
        && holders[3] == [person]
    {
        return SEPARATION.failed(
            format!("{person} is the only administrator and the only approver, and so works without approvals"),
            "give the role approver to another person",
        );
    }

    SEPARATION.passed(format!(
        "system: {}; security: {}; audit: {}",
        names(&holders[0]),
        names(&holders[1]),
        names(&holders[2])
    ))
}

fn networks(security: &SecuritySettings) -> Finding {
    if security.administrator_networks.is_empty() {
        NETWORKS.failed(
            "administrators can work from any address",
            "set `security.administrator_networks`",
        )
    } else {
        NETWORKS.passed(format!(
            "administrators can work only from the control hosts and from {}",
            join(&security.administrator_networks)
        ))
    }
}

fn log_retention(facts: &Facts, security: &SecuritySettings, limits: ProfileLimits) -> Finding {
    let shortest = facts.logs_days.values().copied().min().unwrap_or_default();
    let days = shortest.max(security.logs_days_min());
    if days < limits.logs_days {
        let detail = format!("a data center deletes its logs after {days} days");
        return LOG_RETENTION.failed(detail, SET_PROFILE);
    }

    let Some(usage) = &facts.log_store_usage else {
        return LOG_RETENTION.not_examined(
            "the sizes of the log stores are unknown",
            "repair the collection of metrics, and try again",
        );
    };
    let fullest = usage.iter().copied().fold(0.0, f64::max);
    let percent = 100.0 * fullest;
    if usage.len() < facts.logs_days.len() {
        LOG_RETENTION.not_examined(
            "a data center reports no size of its log store",
            "repair the collection of metrics, and try again",
        )
    } else if fullest > LOG_STORE_FULL {
        LOG_RETENTION.failed(
            format!(
                "a log store is at {percent:.0}% of its size limit, at which it deletes logs early"
            ),
            "raise `telemetry.retention.logs_gib` of the data center",
        )
    } else {
        LOG_RETENTION.passed(format!(
            "logs are kept for {days} days, and the fullest log store is at {percent:.0}% of its size limit"
        ))
    }
}

fn transport(facts: &Facts) -> Finding {
    let ports_with = |answer: Option<bool>| -> Vec<&SocketAddr> {
        let ports = facts.refuses_plain_http.iter();
        let matching = ports.filter(|(_, own)| **own == answer);
        matching.map(|(port, _)| port).collect()
    };

    let plain = ports_with(Some(false));
    let silent = ports_with(None);
    if !plain.is_empty() {
        TRANSPORT.failed(
            format!("these gateways serve plain HTTP: {}", names(&plain)),
            "remove `gateway.plain_http` from their data centers",
        )
    } else if !silent.is_empty() || facts.refuses_plain_http.is_empty() {
        TRANSPORT.not_examined(
            format!("these gateways did not answer: {}", names(&silent)),
            "let the control hosts reach the gateways' port for clients",
        )
    } else {
        let count = facts.refuses_plain_http.len();
        let settings = facts.settings.as_ref();
        let has_console_tls = settings.is_some_and(|settings| settings.spec.console.tls.is_some());

        TRANSPORT.passed(if has_console_tls {
            format!("all {count} ports for clients have refused plain HTTP, and the console is set to use TLS")
        } else {
            format!("all {count} ports for clients have refused plain HTTP; the console has no TLS, and listens only on loopback addresses")
        })
    }
}

fn storage(facts: &Facts) -> Finding {
    let hosts_with = |outcomes: &[Outcome]| -> Vec<&String> {
        let findings = facts.encryption.iter();
        let matching = findings.filter(|finding| outcomes.contains(&finding.outcome));
        matching
            .filter_map(|finding| finding.host.as_ref())
            .collect()
    };

    let plain = hosts_with(&[Outcome::Warning, Outcome::Failed]);
    let unknown = hosts_with(&[Outcome::NotExamined]);
    if !plain.is_empty() {
        STORAGE.failed(
            format!("these hosts have unencrypted data: {}", names(&plain)),
            "replace these hosts with hosts on which `dujiang disk encrypt` has run",
        )
    } else if !unknown.is_empty() || facts.encryption.is_empty() {
        STORAGE.not_examined(
            format!("these hosts did not answer: {}", names(&unknown)),
            "start their agents, and try again",
        )
    } else {
        STORAGE.passed(format!(
            "the kernel encrypts the data of all {} hosts",
            facts.encryption.len()
        ))
    }
}

fn forwarding(facts: &Facts, security: &SecuritySettings) -> Finding {
    const REMEDY: &str = "read the error of audit-forwarding in `dujiang controllers`";

    let Some(siem) = &security.siem else {
        return SIEM.failed("the audit log is not forwarded", "set `security.siem`");
    };
    let receiver = receiver_name(siem);
    let cursor = facts.cursor.as_ref();
    let delivered = cursor.and_then(|cursor| cursor.delivered.as_ref());
    let delivered = delivered.filter(|delivered| receiver_name(&delivered.siem) == receiver);
    let Some((cursor, delivered)) = cursor.zip(delivered) else {
        return SIEM.failed(format!("{receiver} has received nothing yet"), REMEDY);
    };

    let waiting = facts.newest_seq.saturating_sub(cursor.seq);
    if !cursor.has_delivered_since(facts.requested_at) || waiting > UNFORWARDED_ENTRIES_MAX {
        SIEM.failed(
            format!("{receiver} has not received the last {waiting} audit entries"),
            REMEDY,
        )
    } else {
        SIEM.passed(format!(
            "{receiver} has received the audit log from entry {} to entry {}",
            delivered.first, cursor.seq
        ))
    }
}
