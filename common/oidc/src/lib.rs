//! Verifies the tokens of one OpenID Connect issuer, and signs people on to the console there.
//!
//! | Module | Content |
//! |---|---|
//! | [`settings`] | the section `[oidc]` |
//! | `discovery` | the issuer's metadata and signing keys |
//! | `issuer` | the keys in force, and the verification of a token |
//! | `signatures` | ring as the cryptography of `jsonwebtoken` |
//! | `sign_on` | the authorization code flow with PKCE |
//!
//! | Event | Result |
//! |---|---|
//! | the issuer is down | its keys are used for a day after they were fetched |
//! | a token names an unknown key | it waits for a refresh; there is at most one a second |
//! | the issuer withdraws a key | its tokens are rejected after the next refresh, within a minute |
//!
//! Keys come only from the configured issuer, never from an address in a token.

mod discovery;
mod issuer;
pub mod settings;
mod sign_on;
mod signatures;
#[cfg(feature = "test-issuer")]
pub mod test_issuer;

pub use self::issuer::{Issuer, TOKEN_BYTES_MAX, TokenError};
pub use self::settings::OidcSection;
pub use self::sign_on::SignOn;
