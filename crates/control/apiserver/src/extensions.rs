//! The built-in kinds, records, admission steps, workflows and controllers of every server.

use dujiang_access::audit::{Entry, Head};
use dujiang_api::protocol::join::JoinToken;
use dujiang_api::resource::unknown_fields::{KnownPart, known_part};
use dujiang_api::status::Restored;
use dujiang_control_core::accounts::{persons, users};
use dujiang_control_core::archive::ArchiveState;
use dujiang_control_core::cache::{
    DELETION_SCAN_KEY, RESTORE_KEY, REVOKED_HOST_KEYS, REVOKED_HOSTS, ROOT_KEYS_KEY,
};
use dujiang_control_core::controller::Settings;
use dujiang_control_core::policies::PolicyLoader;
use dujiang_control_core::shares::ServerShares;
use dujiang_control_core::{Extensions, audit};
use dujiang_store::versioned::RecordTypes;
use dujiang_types::version::{PLATFORM_VERSION_KEY, PlatformVersion};

use crate::authn::{factors, sessions};
use crate::flow_control::FlowControl;
use crate::garbage_collector::GarbageCollector;
use crate::revocation::HostRevocation;
use crate::security::{AssessSecurityWorkflow, SecurityAdmission, idle_accounts, siem};
use crate::settings::SettingsAdmission;
use crate::{
    audit_history, handlers, host_keys, join_tokens, keys, operations, status, store_resumption,
    store_size, tasks,
};

/// Returns the resource kinds, admission steps, workflows and controllers that every control server has. Each service,
/// such as billing, then registers its own in the result.
pub fn extensions() -> Extensions {
    let mut extensions = Extensions::new(dujiang_api::kinds::registry());
    extensions.admission = vec![
        Box::new(HostRevocation),
        Box::new(SettingsAdmission),
        Box::new(SecurityAdmission),
    ];
    extensions.workflows = operations::built_in();
    extensions.collections = vec![audit_history::COLLECTION, operations::COLLECTION];

    operations::routes(&mut extensions.routes);
    declare_records(&mut extensions);
    extensions.state(record_types());

    let flow_control = FlowControl::default();
    extensions.state(ServerShares::new(flow_control.refusals.clone()));
    extensions.state(flow_control);
    extensions.state(PolicyLoader::default());
    extensions.state(status::StatusFeed::default());
    extensions.state(store_size::StoreSize::default());
    extensions.state(handlers::DiscoveryCache::default());
    extensions.state(handlers::ReportCache::default());
    extensions.state(handlers::RoutingEvents::default());

    let everywhere = |name| Settings::new(name).on_every_server();
    extensions.controller(everywhere("audit-summary"), tasks::flush_audit_summaries);
    extensions.controller(everywhere("store-size"), store_size::monitor);
    extensions.controller(everywhere(status::PUBLISHER), |_| status::Publisher);
    extensions.controller(Settings::new("garbage-collector"), |_| GarbageCollector);
    extensions.controller(operations::Runner::SETTINGS, |_| {
        operations::Runner::default()
    });

    extensions.controller(Settings::new("store-resumptions"), |_| {
        store_resumption::ResumptionAudit
    });

    extensions.state(idle_accounts::RecordedUse::default());
    extensions.workflows.register::<AssessSecurityWorkflow>();
    extensions.controller(Settings::new("idle-accounts"), |_| {
        idle_accounts::IdleAccounts
    });
    let forwarding = Settings::new("audit-forwarding").backoff_max(siem::BACKOFF_MAX);
    extensions.controller(forwarding.tolerating_unreadable(), |_| siem::AuditForwarder);

    extensions.state(host_keys::Attempts::default());
    extensions.workflows.register::<keys::RotateKeysWorkflow>();
    extensions
        .workflows
        .register::<keys::RevokeHostKeyWorkflow>();
    extensions.controller(Settings::new("host-keys"), |_| host_keys::KeyPinning);
    extensions.controller(Settings::new("key-publisher"), |_| keys::Publisher);
    extensions.controller(Settings::new("former-hosts"), |_| {
        keys::FormerHosts::default()
    });
    extensions.controller(everywhere("key-follower"), |_| keys::Follower);

    extensions
}

fn declare_records(extensions: &mut Extensions) {
    extensions
        .record::<ArchiveState>(ArchiveState::KEY)
        .record::<Entry>(audit::PREFIX)
        .record::<Head>(audit::HEAD_KEY)
        .record::<Vec<u64>>(audit::RESTORES_KEY)
        .record::<factors::Factor>(factors::PREFIX)
        .record::<JoinToken>(join_tokens::PREFIX)
        .record::<PlatformVersion>(PLATFORM_VERSION_KEY)
        .record::<Restored>(RESTORE_KEY)
        .record::<serde_json::Value>(REVOKED_HOSTS)
        .record::<host_keys::RevokedHostKey>(REVOKED_HOST_KEYS)
        .record::<keys::SealedKeys>(ROOT_KEYS_KEY)
        .record::<persons::DeletedUser>(persons::DELETED_PREFIX)
        .record::<persons::DeletionScan>(DELETION_SCAN_KEY)
        .record::<siem::Cursor>(siem::CURSOR_KEY)
        .record::<jiff::Timestamp>(idle_accounts::PREFIX)
        .record::<sessions::Session>(sessions::PREFIX)
        .record::<users::User>(users::PREFIX);
}

/// The records besides resources that keep unknown fields, and whose format can change.
fn record_types() -> RecordTypes {
    let types: [(&str, KnownPart); 2] = [
        (factors::PREFIX, known_part::<factors::Factor>),
        (users::PREFIX, known_part::<users::User>),
    ];
    let by_segment = types.map(|(prefix, known)| (prefix.trim_end_matches('/').to_owned(), known));

    RecordTypes(by_segment.into())
}
