//! Answers the Nacos clients of the program, so that the program needs no registry.
//!
//! A client of version 2 or 3 sends JSON requests through one unary gRPC method, and receives pushes on one stream of the
//! same connection. For example, `orders` declares `services: [stock]`, and calls `stock` with Feign:
//!
//! 1. The client asks for the document `orders.yaml`, and gets the text from the application's `Config`.
//! 2. The client subscribes to `stock`, and gets one instance: this sidecar's endpoint for `stock`, `127.0.0.1:18100`.
//! 3. Feign sends its requests to that endpoint, and the platform picks an instance for each request. A rollout or a move
//!    therefore changes nothing that the client has cached.
//! 4. When the document changes, or when `orders` loses the permission to call `stock`, the sidecar sends a push.

mod directory;
mod documents;
mod payload;
mod request;
mod server;
mod session;
mod state;

pub(crate) use directory::Endpoints;
pub(crate) use server::listen;
