//! Tests of both networks, tokens and certificates.

mod conformance;
mod credentials;
mod sim;
mod support;
mod tls;
mod wire;
