use alloc::{format, vec};

use super::*;

fn permission(text: &str) -> Permission {
    text.parse().unwrap()
}

fn add_authority(generation: u64) -> AccessChange {
    let authority = Authority {
        generation,
        name: format!("ca-{generation}"),
        certificate: vec![1],
        cross_certificate: vec![2],
        key: Secret(vec![3]),
        is_retired: false,
    };
    AccessChange::AddAuthority { authority, founder: None }
}

fn set_user(name: &str, role: &str, key: u8) -> AccessChange {
    let user = User { roles: BTreeSet::from([role.to_string()]), key: Secret(vec![key]) };
    AccessChange::SetUser { name: name.to_string(), user }
}

fn add_token(number: u8, purpose: TokenPurpose, created_at: u64) -> AccessChange {
    let token = Token { purpose, created_at, expires_at: Some(created_at + 10) };
    AccessChange::AddToken { hash: TokenHash([number; 32]), token }
}

fn after(changes: &[AccessChange]) -> Access {
    let mut access = Access::default();
    for change in changes {
        assert_eq!(access.apply(change), Ok(true), "{change:?}");
    }
    assert_eq!(access.version, changes.len() as u64);
    access
}

fn check_refused(access: &Access, change: &AccessChange, expect: AccessRefusal) {
    let mut changed = access.clone();
    assert_eq!(changed.apply(change), Err(expect));
    assert_eq!(changed, *access);
}

#[test]
fn a_permission_allows_only_its_service_namespaces_and_verbs() {
    let check = |text: &str, (service, namespace, verb), expect| {
        assert_eq!(permission(text).allows(service, namespace, verb), expect, "{text}");
        assert_eq!(permission(text).to_string(), text);
    };
    check("kv:a:write", ("kv", "a", Verb::Read), true);
    check("kv:a:write", ("kv", "a", Verb::Write), true);
    check("kv:a:write", ("kv", "a", Verb::Admin), false);
    check("kv:a:write", ("kv", "ab", Verb::Read), false);
    check("kv:a:write", ("queue", "a", Verb::Read), false);
    check("*:a*:read", ("queue", "ab", Verb::Read), true);
    check("*:a*:read", ("queue", "ba", Verb::Read), false);
    check("*:a*:admin", (CLUSTER_SERVICE, "", Verb::Read), false);
    check("*:*:read", (CLUSTER_SERVICE, "", Verb::Read), true);
    check("kv:*:admin", (CLUSTER_SERVICE, "", Verb::Read), false);
}

#[test]
fn a_permission_includes_narrower_ones() {
    let check = |wide: &str, narrow: &str, expect| {
        assert_eq!(permission(wide).includes(&permission(narrow)), expect, "{wide} {narrow}");
    };
    check("*:a*:write", "kv:ab*:read", true);
    check("kv:a*:read", "kv:a*:read", true);
    check("kv:a:read", "kv:a*:read", false);
    check("kv:a*:read", "kv:*:read", false);
    check("kv:*:read", "*:*:read", false);
}

#[test]
fn malformed_permissions_are_refused() {
    for text in
        ["", "kv", "kv:a", "kv::read", ":a:read", "kv:a:all", "kv:*a:read", "k*:a:read", "cluster:a:read"]
    {
        assert_eq!(text.parse::<Permission>(), Err(InvalidPermission), "{text}");
    }
}

#[test]
fn a_new_authority_erases_the_old_key_and_revokes_join_tokens() {
    let user = TokenPurpose::User("ann".to_string());
    let access = after(&[
        add_authority(1),
        set_user("ann", "reader", 1),
        add_token(1, user, 0),
        add_token(2, TokenPurpose::Join, 0),
        add_authority(2),
    ]);
    assert_eq!(access.authorities.iter().map(|it| it.key.0.len()).collect::<Vec<_>>(), [0, 1]);
    assert_eq!(access.tokens.keys().collect::<Vec<_>>(), [&TokenHash([1; 32])]);
    check_refused(&access, &add_authority(2), AccessRefusal::OtherAuthority);
}

#[test]
fn the_last_authority_is_never_retired() {
    let retire = AccessChange::RetireAuthorities { before: 9 };
    let access = after(&[add_authority(1), add_authority(2), retire]);
    assert_eq!(access.authorities.iter().map(|it| it.is_retired).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn only_the_newest_authorities_are_kept() {
    let access = after(&(1..=9).map(add_authority).collect::<Vec<_>>());
    assert_eq!(access.authorities.iter().map(|it| it.generation).collect::<Vec<_>>(), [6, 7, 8, 9]);
}

#[test]
fn a_single_use_join_token_admits_one_node_until_it_expires() {
    let use_token =
        |store, now| AccessChange::UseJoinToken { hash: TokenHash([1; 32]), store: StoreId(store), now };
    let mut access = after(&[add_token(1, TokenPurpose::JoinOnce(None), 0), use_token(7, 0)]);
    assert_eq!(access.apply(&use_token(7, 9)), Ok(false));
    check_refused(&access, &use_token(8, 9), AccessRefusal::JoinToken);
    check_refused(&access, &use_token(7, 10), AccessRefusal::JoinToken);
}

#[test]
fn the_token_of_a_user_is_no_join_token() {
    let access =
        after(&[set_user("ann", "admin", 1), add_token(1, TokenPurpose::User("ann".to_string()), 0)]);
    assert_eq!(access.check_join_token(&TokenHash([1; 32]), StoreId(1), 0), Err(AccessRefusal::JoinToken));
}

#[test]
fn a_new_token_removes_expired_ones() {
    let access = after(&[add_token(1, TokenPurpose::Join, 0), add_token(2, TokenPurpose::Join, 10)]);
    assert_eq!(access.tokens.keys().collect::<Vec<_>>(), [&TokenHash([2; 32])]);
}

#[test]
fn users_keep_their_key_and_lose_their_tokens_only_when_deleted() {
    let token = add_token(1, TokenPurpose::User("ann".to_string()), 0);
    let mut access = after(&[set_user("ann", "admin", 1), token.clone(), set_user("ann", "reader", 2)]);
    assert_eq!((&access.users["ann"].key.0[..], access.tokens.len()), (&[1][..], 1));
    assert_eq!(access.permissions(&access.users["ann"]), [permission("*:*:read")]);
    assert_eq!(access.apply(&AccessChange::DeleteUser { name: "ann".to_string() }), Ok(true));
    assert!(access.tokens.is_empty());
    check_refused(&access, &token, AccessRefusal::UnknownUser("ann".to_string()));
}

#[test]
fn roles_of_users_always_exist() {
    let set_role = |name: &str, count| AccessChange::SetRole {
        name: name.to_string(),
        permissions: vec![permission("kv:a:read"); count],
    };
    let access = after(&[set_role("app", 1), set_user("ann", "app", 1)]);
    let delete = AccessChange::DeleteRole { name: "app".to_string() };
    check_refused(&access, &delete, AccessRefusal::RoleInUse("ann".to_string()));
    check_refused(&access, &set_user("bob", "ap", 1), AccessRefusal::UnknownRole("ap".to_string()));
    check_refused(&access, &set_role("admin", 1), AccessRefusal::BuiltInRole("admin".to_string()));
    check_refused(&access, &set_role("a b", 1), AccessRefusal::InvalidName);
    check_refused(&access, &set_role("app", ROLE_ENTRIES_MAX + 1), AccessRefusal::TooMany);
}

#[test]
fn keys_are_not_printed() {
    assert!(!format!("{:?}", set_user("ann", "admin", 123)).contains("123"));
}
