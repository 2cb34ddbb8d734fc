# Short names for commands that also work by hand.

# Lists the recipes.
default:
    @just --list

# Runs the short tests, or the given tiers: `just test full`, `just test it sim`.
test *tiers:
    ./test {{ tiers }}

# Runs the short loop after an edit.
quick:
    ./test quick

# Checks format and lints.
lint:
    cargo fmt --all --check
    cargo clippy --workspace --all-features --all-targets -- -D warnings
    cargo clippy --no-default-features --all-targets -- -D warnings

# Builds the documentation as docs.rs does.
docs *args:
    RUSTDOC="$PWD/.ci/rustdoc-unstable" RUSTDOCFLAGS="-D warnings --cfg docsrs" cargo doc --no-deps --all-features {{ args }}

# Runs the benchmarks.
bench *args:
    cargo bench --all-features {{ args }}

# Runs everything that must pass before a merge, or before a release: `just ci release`.
ci *part:
    bash .ci/run {{ part }}
