//! The kinds that stream audit records to a SIEM. All of them send a record as the same JSON object.

pub mod http;
pub mod otlp;
pub mod syslog;

use provider_sdk::{Material, certificate::ClientCertificate, params::AccessError};

fn check_client_certificate(access: &Material) -> Result<(), AccessError> {
    ClientCertificate::from_access(access).map(drop).map_err(|_| AccessError::Malformed {
        name: "client_certificate",
        problem: "and `client_key` must both be given, in PEM",
    })
}

#[cfg(test)]
mod tests;
