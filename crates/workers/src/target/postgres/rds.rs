//! Host names of Amazon RDS, and the instances of an Aurora cluster.

use super::{admin_session::AdminSession, answer};
use crate::fault::Fault;

/// The instances of an Aurora cluster, by their identifiers.
pub(super) struct AuroraInstances {
    pub writer: Option<String>,
    pub readers: Vec<String>,
}

/// Whether `host` is an endpoint of RDS Proxy.
pub(crate) fn is_rds_proxy(host: &str) -> bool {
    split(host).is_some_and(|(id, _)| id.starts_with("proxy-"))
}

/// The host name of an instance, derived from another endpoint of its cluster. A global endpoint does not name the region.
pub(super) fn instance_host(endpoint: &str, instance: &str) -> Option<String> {
    let (id, domain) = split(endpoint).filter(|(id, _)| !id.starts_with("global-"))?;
    // The part after a prefix such as `cluster-ro-` or `proxy-` is the same for all endpoints of an account in a region.
    Some(format!("{instance}.{}.{domain}", id.rsplit('-').next()?))
}

/// `None` if the server is not Aurora.
pub(super) async fn aurora_instances(session: &AdminSession) -> Result<Option<AuroraInstances>, Fault> {
    const IS_AURORA: &str = "SELECT FROM pg_proc WHERE proname = 'aurora_replica_status' \
        AND pronamespace = 'pg_catalog'::regnamespace LIMIT 1";
    // Deleted instances stay in this list. AWS's own drivers ignore rows that are older than 300 seconds.
    const INSTANCES: &str = "SELECT server_id::text, session_id IS NOT DISTINCT FROM 'MASTER_SESSION_ID' \
        FROM aurora_replica_status() WHERE session_id = 'MASTER_SESSION_ID' OR last_update_timestamp IS NULL \
            OR last_update_timestamp >= now() - interval '300 seconds' ORDER BY last_update_timestamp";
    if session.query_opt(IS_AURORA, &[]).await.map_err(|error| answer::unsent(&error))?.is_none() {
        return Ok(None);
    }
    let mut instances = AuroraInstances { writer: None, readers: Vec::new() };
    for row in session.query(INSTANCES, &[]).await.map_err(|error| answer::unsent(&error))? {
        if row.get(1) {
            instances.writer = Some(row.get(0));
        } else {
            instances.readers.push(row.get(0));
        }
    }
    Ok(Some(instances))
}

/// Splits `NAME.ID.REGION.rds.amazonaws.com[.cn]` or `NAME.ID.rds.REGION.amazonaws.com[.cn]` into `ID` and what follows it.
fn split(host: &str) -> Option<(String, String)> {
    let host = host.trim().trim_end_matches('.').to_ascii_lowercase();
    let suffix = ["amazonaws.com", "amazonaws.com.cn"].into_iter().find(|it| host.ends_with(it))?;
    let labels: Vec<&str> = host.strip_suffix(suffix)?.strip_suffix('.')?.split('.').collect();
    let [_, .., id, first, second] = labels[..] else { return None };
    (first == "rds" || second == "rds").then(|| (id.to_owned(), format!("{first}.{second}.{suffix}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAINS: [&str; 3] =
        ["eu-west-1.rds.amazonaws.com", "cn-north-1.rds.amazonaws.com.cn", "rds.cn-north-1.amazonaws.com.cn"];

    #[test]
    fn an_instance_is_found_from_any_regional_endpoint() {
        for domain in DOMAINS {
            for name in
                ["a.cluster-c1x2", "a.cluster-ro-c1x2", "a-1.c1x2", "a.proxy-c1x2", "a.endpoint.proxy-c1x2"]
            {
                let found = instance_host(&format!("{name}.{domain}"), "a-2");
                assert_eq!(found, Some(format!("a-2.c1x2.{domain}")), "{name}");
            }
        }
        for host in ["db.example.com", "a.global-g1x2.global.rds.amazonaws.com", "a.b.c.elb.amazonaws.com"] {
            assert_eq!(instance_host(host, "a-2"), None, "{host}");
        }
    }

    #[test]
    fn a_proxy_is_recognised_by_its_host_name() {
        for domain in DOMAINS {
            assert!(is_rds_proxy(&format!("a.proxy-c1x2.{domain}")));
            assert!(is_rds_proxy(&format!("A.endpoint.Proxy-c1x2.{domain}.")));
            assert!(!is_rds_proxy(&format!("proxy-a.cluster-c1x2.{domain}")));
        }
        assert!(!is_rds_proxy("a.proxy-c1x2.eu-west-1.rds.notamazonaws.com"));
    }
}
