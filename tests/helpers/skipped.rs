//! Tells the user of a plain `cargo test` that it has left out most tests. Cargo skips a target without its features silently.

fn main() {
    if !cfg!(feature = "full") {
        eprintln!("note: most tests need the feature `full`, and were skipped. Add `--all-features`, or run `./test`.");
    }
}
