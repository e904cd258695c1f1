//! MongoDB users with SCRAM-SHA-256, at a standalone server or a replica set.

mod cluster;
mod preflight;
mod session;

use cluster::MongoCluster;
use provider_sdk::{
    Capabilities, Fault, KindDocs, Login, Material, NodeSettings, Provider, RightsComparison, TargetAddress,
    Tested,
    certificate::{CLIENT_CERTIFICATE, CLIENT_KEY},
    network::{ADMIN_USER, CONNECT_TIMEOUT, ENDPOINTS, HOST, NetworkSettings, PASSWORD, STATEMENT_TIMEOUT},
    params::{KindDescription, Param, ParamError, ParamType, Params},
    target::{StrategyError, TargetKind, invalid_target_fault},
    tls::{CA_CERT, CA_FILE, TLS},
};
use scram::{Connector, ScramProvider};
use types::{
    strategy::Strategy,
    target::{ProviderProfile, Target},
};

const DEFAULT_PORT: u16 = 27_017;

static DESCRIPTION: KindDescription = KindDescription {
    name: "mongodb",
    about: "MongoDB, standalone or as a replica set",
    params: &[
        HOST,
        Param::default("port", ParamType::Port, "27017", "TCP port"),
        ADMIN_USER,
        Param::default(
            "database",
            ParamType::Text,
            "admin",
            "the database in which the rotated users are defined (`authSource`)",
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

pub struct MongoDb;

impl TargetKind for MongoDb {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfUsers("the roles")
    }

    fn documentation(&self) -> KindDocs {
        KindDocs {
            account: "an existing user of `database`",
            rights: &[
                "`viewUser` and `changePassword` on `database`, for a user that is defined in `admin`",
                "`replSetGetConfig` on the cluster, for a replica set",
                "`update` on `admin.system.users`, to log out open connections",
                "`changeCustomData` on `database`, to notice when a retired user gets a password again",
            ],
            notes: &[
                "A `single-user` rotation does not log out open connections.",
                "Sharded clusters are not supported. For Atlas, use `mongodb-atlas-database-user`.",
            ],
            tested: Some(Tested::server("MongoDB 8.3")),
        }
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        MongoSettings::parse(target)?;
        scram::reject_break_glass_roles(target)
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        scram::check_strategy(strategy, "a MongoDB user")
    }

    fn keeps_connections_open(&self, note: &str) -> bool {
        // Fallback for released workers. A current one reports hidden sessions only if it cannot log them out.
        note != preflight::LOGS_OUT
    }

    fn profile(&self) -> ProviderProfile {
        ProviderProfile { default_port: Some(DEFAULT_PORT), ..ProviderProfile::default() }
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        scram::CAPABILITIES
    }

    fn address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        let settings = MongoSettings::parse(target)?;
        Ok(settings.network.server_address(DESCRIPTION.name, Some(settings.database)))
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = MongoSettings::parse(target).map_err(|error| invalid_target_fault(target, &error))?;
        let connector = Connector::new(settings.network, Login::new(settings.admin_user, access))?;
        Ok(Box::new(ScramProvider(Box::new(MongoCluster {
            connector,
            database: settings.database.to_owned(),
        }))))
    }
}

struct MongoSettings<'a> {
    network: NetworkSettings,
    admin_user: &'a str,
    database: &'a str,
}

impl<'a> MongoSettings<'a> {
    fn parse(target: &'a Target) -> Result<Self, ParamError> {
        let params = Params::read(&target.params, &DESCRIPTION)?;
        let database = params.required("database")?;
        if database.contains(['/', '\\', '.', ' ', '"', '$']) {
            return Err(ParamError::invalid("database", "it cannot contain a space or any of `/\\.\"$`"));
        }
        Ok(Self {
            network: NetworkSettings::read(params)?,
            admin_user: params.required("admin_user")?,
            database,
        })
    }
}
