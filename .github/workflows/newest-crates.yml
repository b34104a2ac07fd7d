# Users of the library get the newest compatible crates, so a release of one of those can break us without any commit here.
name: Newest crates

on:
  schedule:
    - cron: "43 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:bookworm # the newest Rust, so that no crate is held back
      options: --init --privileged # the tests create namespaces and mounts
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory '*'
          scripts/testing/install-test-tools
      - run: scripts/trials/try-newest-crates
