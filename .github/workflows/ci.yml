# The steps of `.ci/run` as parallel jobs, and two checks that it leaves out: the minimum Rust version, and the cost of a request.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  # These two run the whole matrix, like `.ci/run release`.
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: 0
  WHOLE_MATRIX: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && '1' || '' }}

jobs:
  check:
    name: ${{ matrix.name }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        name: [short, servers, models, release]
        include:
          - name: lint
            run: bash .ci/run lint
            workspaces: |
              . -> target/lint
              fuzz -> ../target/fuzz
          - name: cost
            run: tests/scripts/install --install valgrind redis-server && benches/cost/run
            workspaces: benches/cost
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The release is built from the history.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component rustfmt,clippy && rustup default stable
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.name }}
          workspaces: ${{ matrix.workspaces || '.' }}
      # Prebuilt, and as new as the toolchain. `./test` uses the one on PATH.
      - if: matrix.name == 'release'
        uses: taiki-e/install-action@v2
        with:
          tool: cargo-semver-checks
      - run: ${{ matrix.run || format('./test --install {0}', matrix.name) }}

  msrv:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - uses: Swatinem/rust-cache@v2
      - run: cargo check --locked --lib --all-features
      - run: cargo check --locked --lib --no-default-features

  dependencies:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --all-features
