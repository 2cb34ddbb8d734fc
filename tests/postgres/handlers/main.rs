//! The recipes of `docs/group.md`, `docs/locks.md` and `docs/production.md`, and the server of `docs/grpc-and-clients.md`, on two replicas.

#[path = "recipes/accounts.rs"]
mod accounts;
mod fleet;
mod group;
mod grpc;
mod locks;
#[path = "recipes/proto.rs"]
mod proto;
mod sessions;
#[path = "recipes/site.rs"]
mod site;

/// Fails if a guide has other code than is tested here.
#[test]
fn guides_have_the_recipes() {
    let group = include_str!("../../../docs/group.md");
    let locks = include_str!("../../../docs/locks.md");
    let recipes = [
        (group, include_str!("recipes/notes.rs")),
        (group, include_str!("recipes/lists.rs")),
        (include_str!("../../../docs/production.md"), include_str!("recipes/site.rs")),
        (locks, include_str!("recipes/sale.rs")),
        (locks, include_str!("recipes/leader.rs")),
        (locks, include_str!("recipes/accounts.rs")),
        (include_str!("../../../docs/grpc-and-clients.md"), include_str!("recipes/shop.rs")),
    ];

    for (guide, file) in recipes {
        let (title, code) = file.split_once("\n\n").unwrap();
        assert!(guide.contains(&format!("\n{}```", code.replace("pub(crate) ", ""))), "{title}");
    }
}
