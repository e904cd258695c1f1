name: Set up the test suites
description: Installs the tools that the suites do not install themselves, and restores the caches. Expects root in the Rust image.

inputs:
  cache-name:
    description: Keeps apart the build caches of jobs that compile different things.
    required: true

runs:
  using: composite
  steps:
    - name: Install the linters and zstd
      shell: bash
      run: |
        # The checkout belongs to the runner's user, and the build and the upgrade suite call git as root.
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends zstd

    - uses: ./.github/actions/languages

    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
        generate-run-shell: false

    # `.ci/run` builds in ~/.cache/revolve-ci, and a direct `cargo xtask test` in target/.
    - name: Cache the Cargo build
      uses: actions/cache@v5
      with:
        path: |
          /usr/local/cargo/registry
          ~/.cache/revolve-ci
          target/debug
        key: cargo-${{ inputs.cache-name }}-rust-1.100-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
        restore-keys: cargo-${{ inputs.cache-name }}-rust-1.100-

    - name: Cache the Go builds
      uses: actions/cache@v5
      with:
        path: |
          ~/.cache/go-build
          ~/.cache/staticcheck
          ~/go/pkg/mod
        key: clients-${{ inputs.cache-name }}-${{ hashFiles('clients/**/go.sum', 'integrations/*/go.sum', 'tools/xtask/pins/go-*') }}
        restore-keys: clients-${{ inputs.cache-name }}-

    - name: Cache the binaries of earlier releases
      uses: actions/cache@v5
      with:
        path: target/test-env/releases
        key: releases-${{ hashFiles('tests/upgrade/releases.txt') }}
        restore-keys: releases-
