//! Verifies the tokens of OpenID Connect issuers, and signs people on to the console.
//!
//! | Module | Content |
//! |---|---|
//! | [`settings`] | `[oidc]` and `[[oidc_issuers]]` |
//! | `issuers` | all issuers of a node, and which one a token belongs to |
//! | `discovery` | the issuer's metadata and signing keys |
//! | `issuer` | the keys in force, and the verification of a token |
//! | `key_history` | the keys that the issuer has withdrawn |
//! | `claims` | the principal that a token's claims name |
//! | `remembered` | the tokens that are verified already |
//! | `signatures` | ring as the cryptography of `jsonwebtoken` |
//! | `sign_on` | the authorization code flow with PKCE |
//!
//! | Event | Result |
//! |---|---|
//! | the issuer is down | its keys are used for a day after they were fetched |
//! | a token names an unknown key | it waits for a refresh; there is at most one a second |
//! | the issuer withdraws a key | its tokens are rejected after the next refresh, within a minute, and their connections end |
//! | a replaced key is published again | a warning; under `access.refuse_stale_trust` the key is not used |
//!
//! Keys come only from the configured issuer, never from an address in a token.

mod claims;
mod discovery;
mod issuer;
mod issuers;
mod key_history;
mod remembered;
pub mod settings;
mod sign_on;
mod signatures;
#[cfg(feature = "test-issuer")]
pub mod test_issuer;

pub use self::issuer::{Issuer, TOKEN_BYTES_MAX, TokenError};
pub use self::issuers::Issuers;
pub use self::settings::{IssuerEntry, OidcSection};
pub use self::sign_on::SignOn;
