//! Checks that a caller may reach an application, and may send this request on its route.

use data_encoding::HEXLOWER;
use dujiang_routing::CompiledTable;
use dujiang_routing::authorization::{Caller, authorize};
use dujiang_routing::boundary::is_internal_path;
use dujiang_types::headers::{
    HEADER_API_KEY, HEADER_AT_LEAST_ONCE, HEADER_SERVICE, UPGRADE_TUNNEL,
};
use dujiang_types::{Code, Problem};
use sha2::{Digest as _, Sha256};

use super::context::{RequestContext, Route};
use crate::message::sanitize::ValidRequest;
use crate::problem;
use crate::telemetry::calls::StreamGrant;

/// Checks the caller's access. Returns the index of the application that the request names, if any, and the index
/// of the grant that permits the request, if it needs a grant.
pub(super) fn check_caller(
    context: &RequestContext<'_>,
    table: &CompiledTable,
    request: &ValidRequest<'_>,
) -> Result<(Option<usize>, Option<usize>), Problem> {
    let check = |owner: usize, caller| {
        let grant = authorize(
            &table.applications[owner].grants,
            caller,
            request.parts.uri.path(),
        );
        grant
            .map(|grant| (Some(owner), Some(grant)))
            .map_err(problem::from_rejection)
    };

    if context.client.is_external() {
        return match request.text("host").and_then(|host| table.owner(host)) {
            Some((owner, true)) => {
                let digest = Sha256::digest(request.text(HEADER_API_KEY).unwrap_or_default());
                check(owner, Caller::Key(&HEXLOWER.encode(&digest)))
            }
            owner => Ok((owner.map(|(owner, _)| owner), None)),
        };
    }

    let caller = context.client.application.get().map(String::as_str);
    if let Some((id, uid)) = caller.zip(context.client.application_uid.get())
        && !table.has_application(id, uid)
    {
        return Err(Problem::new(
            Code::Forbidden,
            "The application in the caller's certificate does not exist.",
        ));
    }

    let Some(service) = request.text(HEADER_SERVICE).or(caller) else {
        return Ok((None, None));
    };

    let callee = match caller {
        Some(caller) => table.service(caller, service),
        None => table.application(service),
    };

    match (callee, caller) {
        // Any grant permits a lookup, which the callee's sidecar answers by itself.
        (Some(owner), Some(caller))
            if request.is_provider_lookup()
                && table.applications[owner].profile.answers_lookups
                && table.applications[owner].permits(caller) =>
        {
            Ok((Some(owner), None))
        }
        (Some(owner), Some(caller)) if table.applications[owner].id.as_str() != caller => {
            check(owner, Caller::Application(caller))
        }
        (Some(owner), _) => Ok((Some(owner), None)),
        (None, Some(_)) => Err(Problem::new(
            Code::RouteUnknown,
            format!(
                "There is no application {service} in the caller's environment, nor exactly one among its subscriptions."
            ),
        )),
        (None, None) => Err(problem::unavailable(
            "This gateway does not know the application yet.",
        )),
    }
}

/// Refuses what the route does not offer to this caller, such as a reserved path. A retry does not repeat these checks.
pub(super) fn check_route(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
) -> Result<(), Problem> {
    if (context.client.is_external() || route.grant.is_some())
        && is_reserved(route, request.parts.uri.path())
    {
        return Err(Problem::new(
            Code::RouteUnknown,
            "This path is not served on the client port.",
        ));
    }

    // A tunnel would let the DMZ gateway send requests that the subscription does not cover.
    if context.client.is_dmz_gateway()
        && route.grant.is_some()
        && request.upgrade(true) == Some(UPGRADE_TUNNEL)
    {
        return Err(Problem::new(
            Code::RouteUnknown,
            "A DMZ gateway does not serve gRPC under the hostname of an API.",
        ));
    }

    if request.parts.headers.contains_key(HEADER_AT_LEAST_ONCE) && !route.may_resend(request) {
        return Err(Problem::new(
            Code::RouteUnknown,
            "A message can arrive twice. Deduplicate by Idempotency-Key, and set `deduplicates: true` on the route.",
        ));
    }

    Ok(())
}

/// Whether `path` is reserved for the platform and the application itself, such as the path of messages between units.
/// The gateway refuses such a path to external clients and to subscribers of an API.
fn is_reserved(route: &Route, path: &str) -> bool {
    match route.application() {
        Some(application) => application.is_reserved(path),
        None => is_internal_path(path),
    }
}

/// A copy of the grant that permits the request, with which a later routing table can be asked again.
pub(super) fn stream_grant(request: &ValidRequest<'_>, route: &Route) -> Option<Box<StreamGrant>> {
    let (application, (grant, _)) = route.application().zip(route.grant())?;

    Some(Box::new(StreamGrant {
        application: application.id.clone(),
        grant: grant.clone(),
        path: request.parts.uri.path().to_owned(),
    }))
}
