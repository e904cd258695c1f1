//! Webhooks, shared signals, notifications, audit streams, proxies and identity providers.

mod notifications;
mod outbound;
mod pipelines;
mod scim;
mod shared_signals;
mod siem;
mod sign_in;
mod webhooks;
