//! Tells the user of a plain `cargo test` that it has left out most tests. Cargo skips a target without its features silently.

fn main() {
    // `./test` sets the variable.
    if !cfg!(feature = "full") && std::env::var_os("TEST_TIER").is_none() {
        eprintln!(
            "note: most tests need the feature `full`, and were skipped. `./test` runs them, and `./test full` every tier."
        );
    }
}
