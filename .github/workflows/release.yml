# Creates a draft release from a tag. docs/releasing.md describes the steps before and after.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    name: Check the version
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with the manifests and the changelog
        run: python3 .github/scripts/release_notes.py "$GITHUB_REF_NAME" > notes.md
      - uses: actions/upload-artifact@v6
        with:
          name: notes
          path: notes.md
          retention-days: 7

  test:
    name: Test
    needs: version
    uses: ./.github/workflows/nightly.yml

  # This job restores no cache, so that nothing from an earlier run gets into the published files.
  package:
    name: Build the packages for x86-64 and arm64
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # The binary must run with the glibc of Debian 12.
      image: rust:1.100-bookworm
      # Podman builds the container image.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/languages
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo xtask package --out "$GITHUB_WORKSPACE/target/dist/release"
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/dist/release/
          if-no-files-found: error
          retention-days: 7

  # This is the only job that may write to the repository or sign, and it runs none of the repository's code.
  draft:
    name: Create the draft release
    needs: [test, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: notes
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: packages
      - name: Verify the checksums
        working-directory: packages
        run: sha256sum --check SHA256SUMS
      - uses: sigstore/cosign-installer@v4.0.0
      - name: Sign the checksums, the SBOM and the images
        working-directory: packages
        run: |
          for file in SHA256SUMS *.cdx.json *-image*.tar; do
            cosign sign-blob --yes --bundle "$file.sigstore.json" "$file"
          done
      - name: Attach the packages to a draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag \
            --title "Revolve ${GITHUB_REF_NAME#v}" --notes-file notes.md packages/*
