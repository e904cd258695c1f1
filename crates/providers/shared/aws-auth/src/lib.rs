//! Signs requests to AWS and assumes roles. It needs none of AWS's service SDKs, so the slim build can use it.

mod error;
mod request;
mod role;

pub use aws_credential_types::Credentials;
pub use error::{classify_error_code, parse_xml_error};
pub use request::{SignedRequest, encode_form, parse_xml_result, regional_endpoint};
pub use role::{AwsRole, RoleError, ambient_sts_url};
