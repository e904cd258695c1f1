//! Kafka users with SCRAM-SHA-256 or SCRAM-SHA-512. Revolve sends salted hashes, never a password.

mod cluster;
mod session;
mod wire;

use cluster::KafkaCluster;
use provider_sdk::{
    Capabilities, Fault, KindDocs, Login, Material, NodeSettings, Provider, RightsComparison, TargetAddress,
    Tested,
    certificate::{CLIENT_CERTIFICATE, CLIENT_KEY},
    network::{ADMIN_USER, CONNECT_TIMEOUT, ENDPOINTS, HOST, NetworkSettings, PASSWORD, STATEMENT_TIMEOUT},
    params::{KindDescription, Param, ParamError, ParamType, Params},
    target::{StrategyError, TargetKind, invalid_target_fault},
    tls::{CA_CERT, CA_FILE, TLS},
};
use scram::{Connector, ScramMechanism, ScramProvider};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

const DEFAULT_PORT: u16 = 9092;

static DESCRIPTION: KindDescription = KindDescription {
    name: "kafka",
    about: "SCRAM users of Apache Kafka",
    params: &[
        HOST,
        Param::default("port", ParamType::Port, "9092", "port of a SASL listener"),
        ADMIN_USER,
        Param::default(
            "mechanism",
            ParamType::OneOf(&["SCRAM-SHA-256", "SCRAM-SHA-512"]),
            "SCRAM-SHA-512",
            "the SASL mechanism of the administrative user and the rotated users",
        ),
        TLS,
        CA_FILE,
        CA_CERT,
        CONNECT_TIMEOUT,
        STATEMENT_TIMEOUT,
        ENDPOINTS,
    ],
    access: &[PASSWORD, CLIENT_CERTIFICATE, CLIENT_KEY],
    accepts_unlisted: false,
};

pub struct Kafka;

impl TargetKind for Kafka {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers("the ACLs")
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some("the user's delegation tokens keep working; expire them at the brokers")
    }

    fn documentation(&self) -> KindDocs {
        KindDocs {
            account: "an existing SCRAM user",
            rights: &["`Alter` on the cluster, which implies `Describe`"],
            notes: &[
                "Revolve cannot close open connections. Brokers end them only if `connections.max.reauth.ms` is set.",
                "Delegation tokens outlive their owner's password.",
            ],
            tested: Some(Tested::server("Kafka 4.4")),
        }
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        KafkaSettings::parse(target)?;
        scram::reject_break_glass_roles(target)
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        scram::check_strategy(strategy, "a Kafka user")
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { default_port: Some(DEFAULT_PORT), ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        scram::CAPABILITIES
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        let settings = KafkaSettings::parse(target)?;
        Ok(settings.network.server_address(DESCRIPTION.name, None))
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = KafkaSettings::parse(target).map_err(|error| invalid_target_fault(target, &error))?;
        let connector = Connector::new(settings.network, Login::new(settings.admin_user, access))?;
        Ok(Box::new(ScramProvider(Box::new(KafkaCluster { connector, mechanism: settings.mechanism }))))
    }

    fn keeps_connections_open(&self, _note: &str) -> bool {
        true
    }
}

struct KafkaSettings<'a> {
    network: NetworkSettings,
    admin_user: &'a str,
    mechanism: ScramMechanism,
}

impl<'a> KafkaSettings<'a> {
    fn parse(target: &'a Target) -> Result<Self, ParamError> {
        let params = Params::read(&target.params, &DESCRIPTION)?;
        let mechanism = match params.choice("mechanism")? {
            Some("SCRAM-SHA-256") => ScramMechanism::Sha256,
            _ => ScramMechanism::Sha512,
        };
        Ok(Self {
            network: NetworkSettings::read(params)?,
            admin_user: params.required("admin_user")?,
            mechanism,
        })
    }
}
