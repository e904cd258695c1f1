use model::{
    access::token::Role,
    command::{RaiseLevel, RecordDeparture},
    level::Level,
};
use node::testing::TestNode;

use super::*;
use crate::tests::TestApi;

/// The id that releases before 0.4.0 gave `ada@corp`.
const ADA_PATH: &str = "Users/YWRhQGNvcnA";

/// Below level 4 the cluster stores only departures. From level 4 on, it also stores the directory's users.
fn api_at_level(level: Level) -> TestApi {
    let api = TestApi::from_node(TestNode::start());
    api.node.cluster.apply("system", RaiseLevel { to: level }.into()).unwrap();
    api
}

async fn send(api: &TestApi, method: &str, path: &str, body: Value) -> (StatusCode, Value) {
    api.request_json(
        "operator",
        method,
        &format!("{BASE_PATH}/{path}"),
        Some(body).filter(|body| !body.is_null()),
    )
    .await
}

async fn patch(api: &TestApi, user: &str, path: &str, value: Value) -> (StatusCode, Value) {
    send(api, "PATCH", user, json!({ "Operations": [{ "op": "Replace", "path": path, "value": value }] }))
        .await
}

async fn search(api: &TestApi, query: &[(&str, &str)]) -> Value {
    send(api, "GET", &format!("Users?{}", serde_urlencoded::to_string(query).unwrap()), Value::Null).await.1
}

fn names(list: &Value) -> Vec<&str> {
    let users = list["Resources"].as_array().unwrap_or_else(|| panic!("{list}"));
    users.iter().map(|user| user["userName"].as_str().unwrap()).collect()
}

fn has_left(api: &TestApi, name: &str) -> bool {
    api.node.context.consensus.local().has_left(name)
}

#[tokio::test]
async fn legacy_user_ids_can_be_deactivated_and_reactivated_at_every_level() {
    for level in [Level::SECOND, Level::THIRD, Level::FOURTH] {
        let api = api_at_level(level);
        let forms = [
            ("active".to_owned(), json!("False")),
            (format!("{USER_SCHEMA}:active"), json!(false)),
            (String::new(), json!({ "Active": false, "title": "ignored" })),
            (String::new(), json!({ USER_SCHEMA: { "active": false } })),
        ];
        for (path, value) in forms {
            assert_eq!(
                patch(&api, ADA_PATH, &path, value).await.1["active"],
                false,
                "{path} at level {level}"
            );
            assert!(has_left(&api, "ada@corp"));
            assert_eq!(send(&api, "PUT", ADA_PATH, json!({ "active": true })).await.1["active"], true);
        }
        // `Ada@corp`
        assert_eq!(send(&api, "DELETE", "Users/QWRhQGNvcnA", Value::Null).await.0, StatusCode::NO_CONTENT);
        assert!(has_left(&api, "ada@corp"));
    }
}

#[tokio::test]
async fn a_body_that_is_empty_or_has_wrong_types_is_refused() {
    let api = api_at_level(Level::FOURTH);
    send(&api, "POST", "Users", json!({ "userName": "ada@corp" })).await;
    for (method, body) in [
        ("PUT", Value::Null),
        ("PUT", json!({ "schemas": USER_SCHEMA, "userName": "ada@corp" })),
        ("PATCH", json!({ "schemas": [{}], "Operations": [] })),
        ("PATCH", json!({ "Operations": [{ "op": 1, "path": "active", "value": false }] })),
    ] {
        assert_eq!(
            send(&api, method, ADA_PATH, body.clone()).await.0,
            StatusCode::BAD_REQUEST,
            "{method} {body}"
        );
    }
    assert!(!has_left(&api, "ada@corp"));
}

#[tokio::test]
async fn the_directory_cannot_undo_a_manually_recorded_departure() {
    for level in [Level::THIRD, Level::FOURTH] {
        let api = api_at_level(level);
        let leave = RecordDeparture { owner: "ada@corp".into(), has_left: true, reason: "taken over".into() };
        api.node.cluster.apply("admin", leave.into()).unwrap();
        for active in [true, false, true] {
            let (status, user) = patch(&api, ADA_PATH, "active", json!(active)).await;
            assert_eq!((status, &user["active"]), (StatusCode::OK, &json!(false)), "{user}");
        }
    }
}

#[tokio::test]
async fn below_level_4_a_rename_is_refused_unless_it_comes_with_a_departure() {
    let api = api_at_level(Level::THIRD);
    assert_eq!(patch(&api, ADA_PATH, "userName", json!("new@corp")).await.0, StatusCode::NOT_IMPLEMENTED);
    let (status, _) = send(&api, "PUT", ADA_PATH, json!({ "userName": "new@corp", "active": false })).await;
    assert!(status.is_success() && has_left(&api, "ada@corp") && has_left(&api, "new@corp"));
}

#[tokio::test]
async fn an_id_survives_a_rename_and_is_not_given_to_a_successor() {
    let api = api_at_level(Level::FOURTH);
    let ada = json!({ "userName": "ada@corp", "active": true });
    let (_, first) = send(&api, "POST", "Users", ada.clone()).await;
    let (status, error) = send(&api, "POST", "Users", ada.clone()).await;
    assert_eq!((status, &error["scimType"]), (StatusCode::CONFLICT, &json!("uniqueness")));
    let (_, renamed) = patch(&api, ADA_PATH, "userName", json!("new@corp")).await;
    assert_eq!((&renamed["id"], &renamed["userName"]), (&first["id"], &json!("new@corp")));
    assert_eq!(send(&api, "DELETE", ADA_PATH, Value::Null).await.0, StatusCode::NO_CONTENT);
    assert_eq!(search(&api, &[("filter", "userName ew \"@corp\"")]).await["totalResults"], 0);

    let (status, successor) = send(&api, "POST", "Users", ada).await;
    assert_eq!((status, &successor["active"]), (StatusCode::CREATED, &json!(true)));
    assert_ne!(successor["id"], first["id"]);
    for method in ["GET", "DELETE"] {
        assert_eq!(send(&api, method, ADA_PATH, Value::Null).await.0, StatusCode::NOT_FOUND);
    }
    assert!(has_left(&api, "new@corp") && !has_left(&api, "ada@corp"));
}

#[tokio::test]
async fn searches_filter_and_page() {
    let api = api_at_level(Level::FOURTH);
    for (name, active) in [("c@corp", true), ("A@corp", true), ("b \"or\" b@corp", false)] {
        send(&api, "POST", "Users", json!({ "userName": name, "externalId": name, "active": active })).await;
    }
    let filters: [(&str, &[&str]); 6] = [
        ("userName eq \"7d1c0b9e\"", &[]),
        ("urn:ietf:params:scim:schemas:core:2.0:User:USERNAME EQ \"a@CORP\"", &["A@corp"]),
        ("externalId eq \"a@corp\"", &[]),
        (r#"userName eq "b \"or\" b@corp""#, &["b \"or\" b@corp"]),
        ("externalId pr and active eq true", &["A@corp", "c@corp"]),
        ("userName sw \"c@\" or userName co \"a@\" and active ne true", &["c@corp"]),
    ];
    for (filter, expected) in filters {
        assert_eq!(names(&search(&api, &[("filter", filter)]).await), expected, "{filter}");
    }
    for filter in
        ["title eq \"x\"", "userName gt \"a\"", "userName eq", "userName eq \"a", "(id pr)", "id pr or"]
    {
        assert_eq!(search(&api, &[("filter", filter)]).await["scimType"], "invalidFilter", "{filter}");
    }
    let pages: [(&str, &str, &[&str]); 4] =
        [("3", "2", &["c@corp"]), ("-1", "1", &["A@corp"]), ("1", "-1", &[]), ("4", "9", &[])];
    for (start, count, expected) in pages {
        let page =
            search(&api, &[("filter", "externalId pr"), ("startIndex", start), ("count", count)]).await;
        assert_eq!(names(&page), expected);
        assert_eq!(page["totalResults"], 3);
    }
    let owner = api.node.context.consensus.local().identities().values().next().unwrap().owner.clone();
    assert!(names(&search(&api, &[]).await).contains(&owner.as_str()));
    let brief = search(&api, &[("attributes", "active,meta.location"), ("excludedAttributes", "id")]).await;
    let returned = |name: &str| brief["Resources"][0].get(name).is_some();
    assert_eq!(["id", "active", "meta", "userName"].map(returned), [true, true, true, false]);
}

#[tokio::test]
async fn only_an_unlimited_operator_or_one_limited_to_scim_changes_users() {
    let api = api_at_level(Level::FOURTH);
    api.node.issue_token_for_environments("staging", Role::Operator, None, None, &["staging"]);
    api.node.issue_token_for_environments("directory", Role::Operator, None, None, &["scim"]);
    let path = format!("{BASE_PATH}/{ADA_PATH}");
    let anonymous = api.request("", "GET", &path, None, &[]).await;
    assert_eq!(anonymous.status(), StatusCode::UNAUTHORIZED);
    assert!(anonymous.headers().contains_key(header::WWW_AUTHENTICATE));
    for token in ["auditor", "staging"] {
        assert_eq!(api.request_json(token, "DELETE", &path, None).await.0, StatusCode::FORBIDDEN);
    }
    assert_eq!(api.request_json("directory", "DELETE", &path, None).await.0, StatusCode::NO_CONTENT);
    let return_request = json!({ "owner": "ada@corp", "returned": true, "reason": "why" });
    assert_eq!(
        api.request_json("directory", "POST", "/v1/owners/leave", Some(return_request)).await.0,
        StatusCode::FORBIDDEN
    );
}

#[tokio::test]
async fn only_the_directorys_token_or_an_admin_reactivates_a_user() {
    let api = api_at_level(Level::SIXTH);
    api.node.issue_token_for_environments("directory", Role::Operator, None, None, &["scim"]);
    let (users, path) = (format!("{BASE_PATH}/Users"), format!("{BASE_PATH}/{ADA_PATH}"));
    let active = |is_active: bool| Some(json!({ "userName": "ada@corp", "active": is_active }));
    assert_eq!(api.request_json("operator", "POST", &users, active(true)).await.0, StatusCode::CREATED);
    for (token, is_allowed) in [("directory", true), ("admin", true), ("operator", false)] {
        assert_eq!(api.request_json("directory", "PUT", &path, active(false)).await.0, StatusCode::OK);
        let (status, body) = api.request_json(token, "PUT", &path, active(true)).await;
        assert_eq!(status, if is_allowed { StatusCode::OK } else { StatusCode::FORBIDDEN }, "{body}");
        assert_eq!(has_left(&api, "ada@corp"), !is_allowed, "{token}");
    }
    assert_eq!(api.request_json("operator", "DELETE", &path, None).await.0, StatusCode::NO_CONTENT);
    assert_eq!(api.request_json("operator", "POST", &users, active(true)).await.0, StatusCode::FORBIDDEN);
    assert!(has_left(&api, "ada@corp"));
}

#[tokio::test]
async fn invalid_changes_are_refused_with_their_scim_type() {
    let api = api_at_level(Level::FOURTH);
    let operation = |operation: Value| json!({ "Operations": [operation] });
    let requests = [
        ("POST", "Users", json!({}), "invalidValue"),
        ("POST", "Users", json!([]), "invalidSyntax"),
        ("POST", "Users", json!({ "userName": "a".repeat(300) }), "invalidValue"),
        ("PUT", ADA_PATH, json!({ "schemas": [USER_SCHEMA], "active": true }), "invalidValue"),
        (
            "PATCH",
            ADA_PATH,
            operation(json!({ "op": "replace", "path": "active", "value": 3 })),
            "invalidValue",
        ),
        ("PATCH", ADA_PATH, operation(json!({ "op": "remove", "path": "userName" })), "mutability"),
        ("PATCH", ADA_PATH, operation(json!({ "op": "move", "path": "active" })), "invalidSyntax"),
    ];
    for (method, path, body, scim_type) in requests {
        let (status, error) = send(&api, method, path, body).await;
        assert_eq!((status, &error["scimType"]), (StatusCode::BAD_REQUEST, &json!(scim_type)), "{error}");
    }
}

#[tokio::test]
async fn a_request_with_an_invalid_query_changes_nothing() {
    let api = api_at_level(Level::FOURTH);
    let user = json!({ "userName": "ada@corp", "active": false });
    let change = json!({ "Operations": [{ "op": "replace", "path": "active", "value": false }] });
    for (method, path, body) in
        [("POST", "Users", user.clone()), ("PUT", ADA_PATH, user), ("PATCH", ADA_PATH, change)]
    {
        let (status, _) = send(&api, method, &format!("{path}?count=many"), body).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{method}");
        assert!(!has_left(&api, "ada@corp"), "{method}");
    }
}
