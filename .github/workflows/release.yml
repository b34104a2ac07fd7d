# Turns a tag such as v0.1.4 into a release of this repository, with the files of ./release and the image.
# A run by hand builds and tries the same files, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
      options: --init --privileged # the trials create namespaces and mounts
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the trials take earlier releases from Git
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.event_name == 'push'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v3
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update # the image has no package lists
          scripts/testing/install-test-tools --all
          rustup target add aarch64-unknown-linux-gnu
          apt-get install -y --no-install-recommends dnsmasq-base gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
      - run: ./release
      - name: Pack the files, since an artifact keeps no permissions
        run: tar -cf files.tar Cargo.toml Dockerfile .dockerignore target/release-files
      - uses: actions/upload-artifact@v7
        with:
          name: files
          path: files.tar

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: files
      - name: Build the image
        run: |
          tar -xpf files.tar
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          docker build --tag "fencepost:$version" .
          docker run --rm "fencepost:$version" --version
          cd target/release-files
          docker save "fencepost:$version" | gzip >"fencepost-$version-image.tar.gz"
          sha256sum "fencepost-$version-image.tar.gz" >>SHA256SUMS
      - name: Create the release
        if: github.event_name == 'push'
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes target/release-files/{fencepost*,SHA256SUMS}
