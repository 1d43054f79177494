//! Who a request comes from: credentials, challenges, and the token endpoint.

pub mod challenge;
pub mod credentials;
pub mod token;
