//! The parameters of a MySQL target.

use std::collections::BTreeMap;

use provider_sdk::{
    TargetAddress,
    certificate::{CLIENT_CERTIFICATE, CLIENT_KEY},
    network::{
        ADMIN_USER, CONNECT_TIMEOUT, CONSUMER_HOST, CONSUMER_PORT, ENDPOINTS, HOST, MANAGE_SECOND_USER,
        NetworkSettings, PASSWORD, STATEMENT_TIMEOUT,
    },
    params::{KindDescription, Param, ParamError, ParamType, Params},
    tls::{CA_CERT, CA_FILE, TLS},
};

pub(super) static DESCRIPTION: KindDescription = KindDescription {
    name: "mysql",
    about: "MariaDB 10.4 or later, and MySQL 8",
    params: &[
        HOST,
        Param::default("port", ParamType::Port, "3306", "TCP port"),
        Param::optional(
            "database",
            ParamType::Text,
            "database to log in to, if any; the users must have rights on it",
        )
        .harmless(),
        ADMIN_USER,
        Param::default(
            "user_host",
            ParamType::Text,
            "%",
            "the host part of every account, as in `'app'@'%'`; it must match the nodes of the cluster",
        ),
        TLS,
        CA_FILE,
        CA_CERT,
        CONNECT_TIMEOUT,
        STATEMENT_TIMEOUT,
        ENDPOINTS,
        CONSUMER_HOST,
        CONSUMER_PORT,
        Param::optional(
            "consumer_auth",
            ParamType::OneOf(&["target", "store"]),
            "where a proxy at `consumer_host` gets passwords; with `store`, a new login is tested there after the stores have it",
        ),
        MANAGE_SECOND_USER,
        // Enough to keep a server busy without using up the connections of its other clients.
        Param::default(
            "max_connections",
            ParamType::Count(100),
            "4",
            "most concurrent steps per node, each with one connection",
        ),
    ],
    access: &[PASSWORD, CLIENT_CERTIFICATE, CLIENT_KEY],
    accepts_unlisted: false,
};

#[derive(Clone, Debug)]
pub struct MySqlSettings {
    /// The primary, then its replicas.
    pub network: NetworkSettings,
    pub database: Option<String>,
    pub admin_user: String,
    /// The host part of every account.
    pub user_host: String,
    /// Maximum number of connections that one node opens at a time.
    pub max_connections: usize,
    pub manages_second_user: bool,
}

impl MySqlSettings {
    pub fn parse(raw_params: &BTreeMap<String, String>) -> Result<Self, ParamError> {
        let params = Params::read(raw_params, &DESCRIPTION)?;
        let network = NetworkSettings::read(params)?;
        // Only validated here. The rotation steps read it.
        params.choice("consumer_auth")?;
        let admin_user = params.required("admin_user")?;
        crate::check_user_name(admin_user).map_err(|error| ParamError::invalid("admin_user", error))?;
        Ok(Self {
            network,
            database: params.text("database")?.map(str::to_owned),
            admin_user: admin_user.to_owned(),
            user_host: params.required("user_host")?.to_owned(),
            max_connections: params.count("max_connections")?,
            manages_second_user: params.flag(MANAGE_SECOND_USER.name)?,
        })
    }

    /// Returns the address that consumers connect to.
    #[must_use]
    pub fn consumer_address(&self) -> TargetAddress {
        self.network.consumer_address(DESCRIPTION.name, self.database.as_deref())
    }

    #[must_use]
    pub fn server_address(&self) -> TargetAddress {
        self.network.server_address(DESCRIPTION.name, self.database.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<MySqlSettings, ParamError> {
        let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        MySqlSettings::parse(&pairs.collect())
    }

    #[test]
    fn omitted_parameters_have_defaults() {
        let settings = parse(&[("host", "db"), ("admin_user", "revolve"), ("endpoints", "db-2")]).unwrap();
        assert_eq!(
            (settings.user_host.as_str(), settings.max_connections, &settings.database),
            ("%", 4, &None)
        );
        assert_eq!(settings.network.servers[1].port, 3306);
        assert_eq!(settings.consumer_address().engine, "mysql");
        let long = "x".repeat(81);
        assert!(parse(&[("host", "db"), ("admin_user", &long)]).is_err());
        assert_eq!(parse(&[("host", "db")]).unwrap_err(), ParamError::Missing("admin_user"));
    }
}
