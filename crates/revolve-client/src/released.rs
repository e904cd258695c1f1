//! Methods kept for compatibility; `admin` has their replacements.

use api::released::as_version;

use crate::{Client, Error, proto, v1};

macro_rules! aliases {
    ($($old:ident($request:ty) -> $response:ty = $new:ident;)*) => {
        #[doc(hidden)]
        impl Client {$(
            pub async fn $old(&self, request: $request) -> Result<$response, Error> {
                Ok(as_version(&self.$new(as_version(&request)).await?))
            }
        )*}
    };
}

aliases! {
    apply(v1::ApplyRequest) -> v1::ApplyResponse = apply_resources;
    apply_any(proto::ApplyRequest) -> proto::ApplyResponse = apply_resources;
    get_resource(v1::GetResourceRequest) -> v1::GetResourceResponse = resource;
    get_any_resource(proto::GetResourceRequest) -> proto::GetResourceResponse = resource;
    list_resources(v1::ListResourcesRequest) -> v1::ListResourcesResponse = resources;
    list_any_resources(proto::ListResourcesRequest) -> proto::ListResourcesResponse = resources;
    issue_token(v1::IssueTokenRequest) -> v1::IssueTokenResponse = create_token;
    issue_token_for(proto::IssueTokenRequest) -> proto::IssueTokenResponse = create_token;
    waive_receipt(v1::WaiveReceiptRequest) -> v1::WaiveReceiptResponse = waive;
    waive_for(proto::WaiveReceiptRequest) -> proto::WaiveReceiptResponse = waive;
    pause_schedule(v1::PauseScheduleRequest) -> v1::PauseScheduleResponse = pause;
    confirm_restore(v1::ConfirmRestoreRequest) -> v1::ConfirmRestoreResponse = resume_after_restore;
    request_grant(v1::RequestGrantRequest) -> v1::RequestGrantResponse = create_grant;
    preview_schedule(v1::PreviewScheduleRequest) -> v1::PreviewScheduleResponse = preview;
    list_tokens(v1::ListTokensRequest) -> v1::ListTokensResponse = tokens;
    list_certificates(v1::ListCertificatesRequest) -> v1::ListCertificatesResponse = certificates;
    list_findings(v1::ListFindingsRequest) -> v1::ListFindingsResponse = findings;
    list_rotations(v1::ListRotationsRequest) -> v1::ListRotationsResponse = rotations;
    list_revocations(v1::ListRevocationsRequest) -> v1::ListRevocationsResponse = revocations;
    list_grants(v1::ListGrantsRequest) -> v1::ListGrantsResponse = grants;
}

/// Existing programs name every field of these requests, so no field may be added. The tests of `crates/client-compat` cover
/// the other requests.
#[cfg(test)]
mod tests {
    use crate::v1;

    macro_rules! by_each_field {
        ($($message:ident { $($field:ident)* })*) => {$(
            const _: fn() -> v1::$message = || v1::$message { $($field: Default::default()),* };
        )*};
    }

    by_each_field! {
        TestNotificationRequest { name }
        ReleaseCredentialRequest { name reason }
        CheckRequest { kind name }
        ListLoginsRequest { target }
        ConfirmRotationRequest { id evidence principal secret }
        RevokeCredentialsRequest { credentials reason_code reason ack_within_ms }
        ReplayConsumerRequest { name after_revision }
        IssueLeaseRequest { identity target role task step ttl_ms }
        StartTaskRequest { name identity steps parent on_behalf_of lasts_ms }
        EnterStepRequest { task step }
        ListTasksRequest { open_only limit page_token }
        LockIdentityRequest { name reason }
        UnlockIdentityRequest { name reason }
        ReviewIdentityRequest { name may when ends owner used next_ms }
        SetRiskRequest { name risk reason }
        RecordDepartureRequest { owner returned reason }
        ListFindingsRequest { kind }
        CloseFindingRequest { id reason }
        SimulatePoliciesRequest { policies without since_ms }
        RenewLeaseRequest { id ttl_ms }
        EndLeasesRequest { id task step identity reason }
        ListLeasesRequest { open_only limit page_token }
        RenewCertificateRequest { request_pem }
    }
}
