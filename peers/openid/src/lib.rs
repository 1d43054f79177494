//! Logins at an OpenID Connect provider: the authorization code flow with PKCE (OpenID Connect Core 1.0, section 3.1; RFC
//! 7636).
//!
//! The ID token comes from the provider itself over TLS, which proves who issued it (section 3.1.3.7, number 6). So its
//! signature is not checked, and a provider without TLS is accepted only on this machine.

mod claims;
mod name;
mod provider;
#[cfg(test)]
mod tests;

pub use provider::{OpenIdProvider, Settings, SettingsError};
