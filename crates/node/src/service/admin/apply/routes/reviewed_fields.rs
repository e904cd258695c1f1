//! Lists every declared field of every resource, so that a new one does not compile until its author has decided whether
//! it sends a secret somewhere or changes what consumers trust. If it does, derive a route from it in `routes.rs` or
//! compare it in `address.rs`, and then list it under `routes`. Templates, policies, sign-ins and the `authentication`
//! of an identity are compared as a whole.

use model::{
    command::{PutConsumer, PutCredential, PutNotification, PutSchedule},
    resource::{
        consumer::{Channel, ConsumerSettings, Subscription, Webhook},
        credential::{ConsumerAddress, CredentialSettings, SecretPlacement},
        freeze::Freeze,
        identity::Identity,
        key_ring::{ConsumerKey, KeyRingPolicy},
        notification::NotificationSettings,
        schedule::ScheduleSettings,
        store::Store,
        target::Target,
    },
};

macro_rules! reviewed_fields {
    ($($type:ident { routes: $($route:ident)*; harmless: $($harmless:ident)* })*) => {
        $(const _: fn($type) = |$type { $($route: _,)* $($harmless: _,)* }| ();)*
    };
}

reviewed_fields! {
    Identity {
        routes: owner environment authentication keys_from declared_tasks api_access;
        harmless: name purpose workload review_by autonomy hours
    }
    // A further break-glass role still needs an approver.
    Target { routes: name provider params admin network without_approver requires_review; harmless: secrets break_glass_roles profile }
    Store { routes: name kind params access; harmless: }
    PutCredential { routes: name identity target strategy stores adopt settings; harmless: workloads shared unrotated }
    CredentialSettings { routes: access_for address; harmless: controls on_leak leak_deadline key_ring issued_by }
    // A JWKS has only public keys.
    KeyRingPolicy { routes: ; harmless: token_lifetime jwks_max_age encrypts_data }
    ConsumerAddress { routes: host port database; harmless:  }
    SecretPlacement { routes: store path keys; harmless: }
    PutConsumer { routes: name owner subscription channel labels settings; harmless: required instances silence }
    Subscription { routes: all credentials targets excluded; harmless: }
    ConsumerSettings { routes: environment listen_only gate identity key_role keys; harmless: }
    ConsumerKey { routes: role check_url; harmless: }
    Webhook { routes: url sign_with; harmless: }
    PutNotification { routes: kind params access settings; harmless: name owner repeat_every }
    NotificationSettings { routes: streams_audit; harmless: events selector }
    PutSchedule { routes: ; harmless: name credential timing jitter misfire policy settings job_wait }
    ScheduleSettings { routes: ; harmless: overlap_min window stagger max_delay overlap_quiet windows require_use }
    Freeze { routes: owner; harmless: name reason dates zone selector labels periods }
}

// Events have no secrets, and only a webhook is signed with a credential.
const _: fn(Channel) = |(Channel::Feed | Channel::Webhook(_) | Channel::Signals(_))| ();
