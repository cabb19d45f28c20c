//! Revocation of removed hosts.
//!
//! Deleting a host that has joined leaves a record under its name. The control plane rejects every certificate with
//! that name from then on, so the name cannot be used again.

use std::sync::Arc;

use dujiang_api::host::HostSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::cache::REVOKED_HOSTS;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_pki::Identity;
use dujiang_types::keys::RevokedHolders;
use dujiang_types::{Code, HostId};
use serde_json::json;

use crate::host_keys;

/// The admission step that records the revocation of a host in the same transaction as the host's deletion, and rejects
/// a new host with a revoked name.
pub(crate) struct HostRevocation;

impl AdmissionStep for HostRevocation {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        if request.kind.info.plural != HostSpec::PLURAL {
            return Ok(());
        }

        let name = request.name;
        let key = format!("{REVOKED_HOSTS}/{}", request.name);
        match (&request.old, &request.new) {
            (None, _) if context.reader.record(&key).is_some() => {
                let detail = format!(
                    "{name} was removed and its certificates are revoked; choose another name"
                );
                return Err(ApiError::new(Code::Rejected, detail));
            }
            (Some(old), None) if has_certificates(old) => {
                let now = context.now();
                let record = json!({"at": now, "by": request.caller.name}).to_string();
                request.txn = std::mem::take(&mut request.txn).put(key, record);
                if let Ok(host) = old.typed::<HostSpec>() {
                    request.txn = host_keys::revoke(std::mem::take(&mut request.txn), &host, now)?;
                }
            }
            _ => {}
        }

        Ok(())
    }
}

/// Returns the IDs of the deleted hosts, whose certificates are revoked. They are read from the store, because an agent
/// may learn of a removal before this server's cache does.
pub(crate) async fn removed_hosts(cluster: &Cluster) -> ApiResult<Vec<HostId>> {
    let listing = cluster.store().list(&format!("{REVOKED_HOSTS}/")).await?;
    Ok(listing
        .entries
        .iter()
        .filter_map(|entry| entry.key.rsplit('/').next()?.parse().ok())
        .collect())
}

/// Makes the control server with this `identity` refuse the removed hosts as servers, for as long as the cache exists. A new
/// host may have the address that a removed host's certificates name.
pub(crate) async fn refuse_removed_servers(cluster: Arc<Cluster>, identity: Identity) {
    let mut snapshots = cluster.cache.watch();
    loop {
        let hosts = snapshots.borrow_and_update().revoked_hosts.clone();
        identity.refuse(RevokedHolders {
            hosts: hosts.clone(),
            ..RevokedHolders::default()
        });

        let changed = snapshots.wait_for(|cache| cache.revoked_hosts != hosts);
        if changed.await.is_err() {
            return;
        }
    }
}

/// Whether a host may hold certificates: the host has joined, or is a control host. The first control host is installed
/// without joining.
fn has_certificates(host: &Document) -> bool {
    !host.status["joined_at"].is_null() || host.spec["control"] == true
}
