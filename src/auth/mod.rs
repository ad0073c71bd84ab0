//! Authentication and authorization: API keys, their scopes and their quotas.

pub mod caller;
pub mod keyring;
pub mod quotas;
