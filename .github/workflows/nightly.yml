name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  # The release workflow runs the same tests on the tag.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: all-suites-${{ github.ref }}

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"

jobs:
  all:
    name: Linters and all suites
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # Some suites create network namespaces and run containers.
      options: --init --shm-size 2g --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade suite builds earlier releases from the git history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache-name: all
      - name: Delegate the cgroup controllers for the kubernetes suite
        # A v2 cgroup can delegate only when it has no processes of its own.
        run: |
          cd /sys/fs/cgroup
          mkdir job
          mapfile -t pids <cgroup.procs
          for pid in "${pids[@]}"; do echo "$pid" >job/cgroup.procs; done
          echo "+cpu +cpuset +io +memory +pids" >cgroup.subtree_control
      - run: cargo xtask test --all
      - name: Run the linters, and check the documentation and doctests of every crate
        if: ${{ !cancelled() }}
        run: cargo xtask verify
      - name: Run 20 seeds of the no-outage test
        if: ${{ !cancelled() }}
        run: cargo xtask test no-outage
        env:
          REVOLVE_TEST_SEEDS: 1-20
      - name: Check the allocations of a write, a read and a lease
        if: ${{ !cancelled() }}
        run: cargo xtask bench cost
      - name: Keep only dependencies in the cache
        run: cargo clean --workspace
