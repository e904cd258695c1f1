//! Webhooks, shared signals, notifications, proxies and identity providers.

mod notifications;
mod outbound;
mod pipelines;
mod scim;
mod shared_signals;
mod sign_in;
mod webhooks;
