//! Host names of Amazon RDS.

/// Whether `host` is an endpoint of RDS Proxy.
#[must_use]
pub fn is_rds_proxy(host: &str) -> bool {
    split_rds_host(host).is_some_and(|(id, _)| id.starts_with("proxy-"))
}

/// The host name of an instance, derived from another endpoint of its cluster. Returns `None` for a global endpoint, which
/// does not name the region.
#[must_use]
pub fn instance_host(endpoint: &str, instance: &str) -> Option<String> {
    let (id, domain) = split_rds_host(endpoint).filter(|(id, _)| !id.starts_with("global-"))?;
    // The part after a prefix such as `cluster-ro-` or `proxy-` is the same for all endpoints of an account in a
    // region.
    Some(format!("{instance}.{}.{domain}", id.rsplit('-').next()?))
}

/// Splits `NAME.ID.REGION.rds.amazonaws.com[.cn]` or `NAME.ID.rds.REGION.amazonaws.com[.cn]` into `ID` and what follows
/// it.
fn split_rds_host(host: &str) -> Option<(String, String)> {
    let host = host.trim().trim_end_matches('.').to_ascii_lowercase();
    let suffix = ["amazonaws.com", "amazonaws.com.cn"].into_iter().find(|suffix| host.ends_with(suffix))?;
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
