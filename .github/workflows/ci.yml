name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

# A new push to a pull request cancels its earlier run. A run on main is allowed to finish.
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"

jobs:
  # This job installs nothing and does not test as root, so it fails if the quick tests ever need more than Rust and a C compiler.
  quick:
    name: Quick tests
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      # The tests kill processes, and without an init process the orphans would remain as zombies.
      options: --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Cache the Cargo build
        uses: actions/cache@v5
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
          key: cargo-quick-rust-1.100-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
          restore-keys: cargo-quick-rust-1.100-
      - name: Create an unprivileged user
        run: |
          useradd --create-home tester
          chown -R tester: "$GITHUB_WORKSPACE" "$CARGO_HOME"
      - name: Run the quick tests
        run: runuser -u tester -- env HOME=/home/tester PATH="$PATH" cargo xtask test
      - name: Keep only dependencies in the cache
        run: cargo clean --workspace

  core:
    name: Linters and core suites, part ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: [1/2, 2/2]
    runs-on: ubuntu-24.04
    # Without a cache, this job also builds every earlier release.
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # The dashboard's browser needs more shared memory than the default of 64 MB.
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade suite builds earlier releases from the git history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache-name: core
      - run: .ci/run --part ${{ matrix.part }}
      - name: Keep only dependencies in the cache
        run: cargo clean --workspace --target-dir "$HOME/.cache/revolve-ci/target"
