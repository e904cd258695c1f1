use super::describe_login_wait;

#[test]
fn the_wait_for_a_login_names_the_last_failure() {
    assert!(describe_login_wait("bg-7", "connection refused").ends_with(": connection refused"));
    assert_eq!(describe_login_wait("bg-7", ""), "bg-7: its login is being created");
}
