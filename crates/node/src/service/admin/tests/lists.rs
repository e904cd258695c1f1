//! Lists are complete, with or without pagination.

use model::{
    access::certificate::CertificateSubject,
    command::{AnnounceNode, RecordCertificate, RevokeCertificate},
    feed::event::ReasonCode,
    name::NodeId,
    time::Time,
};

use super::*;
use crate::service::admin::page;
use document::FromRow;

const TOKENS: usize = 1_100;

#[tokio::test]
async fn paginated_and_unpaginated_lists_return_the_same_tokens() {
    let node = TestNode::start();
    let known = node.context.consensus.local().tokens().len();
    (known..TOKENS).for_each(|number| node.issue_token(&format!("t-{number}"), Role::Auditor, None, None));
    let listed = async |page_size, page_token| {
        let request = node.request("auditor", v1::ListTokensRequest { page_size, page_token });
        node.admin().list_tokens(request).await.unwrap().into_inner()
    };
    let all = listed(0, String::new()).await;
    assert_eq!((all.tokens.len(), all.next_page_token.as_str()), (TOKENS, ""));
    let (mut pages, mut next) = (Vec::new(), String::new());
    while pages.is_empty() || !next.is_empty() {
        let page = listed(u32::MAX, next).await;
        pages.extend(page.tokens);
        next = page.next_page_token;
    }
    assert_eq!(pages, all.tokens);
}

#[tokio::test]
async fn revoked_nodes_are_listed_after_certificates() {
    let node = TestNode::start();
    let put = |command: Command| drop(node.cluster.apply("test", command).unwrap());
    for number in 1..=3_u8 {
        let (serial, name) = (format!("0{number}").parse().unwrap(), "ci".parse().unwrap());
        put(RecordCertificate { serial, name, expires: Time(REVIEW), renews: None }.into());
        let id = NodeId(number.into());
        put(AnnounceNode { id, client_address: "n:1".into(), version: "0".into() }.into());
        let (party, code) = (CertificateSubject::Node(id), ReasonCode::KeyCompromise);
        put(RevokeCertificate { party, code, reason: "stolen".into() }.into());
    }
    for page_size in 0..=7 {
        let (mut entries, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = node.request("auditor", v1::ListCertificatesRequest { page_size, page_token });
            let page = node.admin().list_certificates(request).await.unwrap().into_inner();
            assert!(page_size == 0 || page.certificates.len() <= page_size as usize);
            entries.extend(
                page.certificates.into_iter().map(|certificate| (certificate.serial, certificate.node)),
            );
            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
        let serials = ["01", "02", "03"].map(|serial| (serial.to_owned(), 0));
        let nodes = [1, 2, 3].map(|node| (String::new(), node));
        assert_eq!(entries, [serials, nodes].concat(), "{page_size}");
    }
}

#[tokio::test]
async fn a_newest_first_list_returns_a_token_for_older_rows() {
    let node = TestNode::start();
    let state = node.context.consensus.local();
    let newest = |limit, token: &str| {
        let is_listed = |token: &model::access::token::Token| token.role != Role::Operator;
        let to_wire = |token: &model::access::token::Token| v1::Token::from_row(token);
        let page = page::paginate_newest_first(state.tokens(), limit, token, is_listed, to_wire).unwrap();
        (page.rows.into_iter().map(|token| token.name).collect::<Vec<_>>(), page.next_token)
    };
    assert_eq!(newest(2, ""), (vec!["auditor".into(), "approver".into()], "approver".into()));
    assert_eq!(newest(2, "approver"), (vec!["admin".into()], String::new()));
    assert_eq!(newest(3, ""), (vec!["auditor".into(), "approver".into(), "admin".into()], String::new()));
}
