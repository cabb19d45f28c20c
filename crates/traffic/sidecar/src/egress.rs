//! Forwards the program's service calls to the host's gateway, which authorizes, routes and retries them.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::{self, Method, header};
use axum::response::Response;
use dujiang_api::error::chain;
use dujiang_api::protocol::HEADER_SERVICE;
use dujiang_api::{Code, Problem};
use dujiang_service::http::{Limits, Server, problem_response};
use reqwest::{RequestBuilder, Url};
use tokio::net::TcpListener;

use crate::context::Context;

/// Serves `/TOKEN/SERVICE/PATH`. The token keeps out the host's other users.
pub(crate) async fn serve(context: Arc<Context>, listener: TcpListener) {
    let handler = async |State(context): State<Arc<Context>>, request| {
        forward(&context, request)
            .await
            .unwrap_or_else(|problem| problem_response(&problem))
    };
    let router = Router::new().fallback(handler).with_state(context);
    Server::new(router, Limits::DEFAULT)
        .serve(listener, std::future::pending())
        .await;
}

/// Splits a request target into token, service and the rest, which is empty or starts with `/` or `?`.
fn split(target: &str) -> Option<(&str, &str, &str)> {
    let (token, rest) = target.strip_prefix('/')?.split_once('/')?;
    let (service, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    Some((token, service, path))
}

/// A request to a service. Fails unless the gateway will see exactly this path.
pub(crate) fn request(
    context: &Context,
    method: Method,
    service: &str,
    target: &str,
) -> Result<RequestBuilder, Problem> {
    let path = target.split('?').next().unwrap_or_default();
    let url = Url::parse(&format!(
        "https://{}/{}",
        context.mesh,
        target.strip_prefix('/').unwrap_or(target)
    ))
    .ok();
    let url = url.filter(|url| path.is_empty() || url.path() == path);
    let url = url.ok_or_else(|| {
        Problem::new(
            Code::RequestInvalid,
            "the path must be normalized and percent-encoded",
        )
    })?;

    Ok(context
        .client
        .request(method, url)
        .header(HEADER_SERVICE, service))
}

async fn forward(context: &Context, incoming: Request) -> Result<Response, Problem> {
    let (mut parts, body) = incoming.into_parts();
    let target = parts
        .uri
        .path_and_query()
        .and_then(|target| split(target.as_str()));
    let (_, service, path) = target
        .filter(|(token, ..)| context.key.is_token(token))
        .ok_or_else(|| {
            Problem::new(
                Code::Forbidden,
                "use the URL in the variable SERVICE_NAME_URL",
            )
        })?;

    for name in [
        header::HOST.as_str(),
        header::CONNECTION.as_str(),
        header::EXPECT.as_str(),
        HEADER_SERVICE,
    ] {
        parts.headers.remove(name);
    }

    let mut outgoing = request(context, parts.method, service, path)?.headers(parts.headers);
    if !body.is_end_stream() {
        outgoing = outgoing.body(reqwest::Body::wrap_stream(body.into_data_stream()));
    }

    let response = outgoing.send().await.map_err(|error| {
        let code = if error.is_connect() {
            Code::UnitUnavailable
        } else {
            Code::OutcomeUnknown
        };
        Problem::new(
            code,
            format!("the gateway did not respond: {}", chain(&error)),
        )
    })?;

    Ok(http::Response::from(response).map(Body::new))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn split_loses_nothing(target in "[/?#%.aé]{0,12}") {
            if let Some((token, service, path)) = split(&target) {
                prop_assert_eq!(format!("/{}/{}{}", token, service, path), target.clone());
                prop_assert!(!service.contains(['/', '?']));
            }
        }
    }
}
