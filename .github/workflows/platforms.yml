# Arm, macOS and Windows. The code has never been linked on the last two, so a failure here must not hide the result of tests.yml.
name: Platforms

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  wheel:
    name: Wheel on ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04-arm, macos-15, windows-2025]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - name: Test the clock and the memory store
        run: cargo test --locked -p fencepost-core --lib -- time::clock stores::memory
      - name: Test the directory store, and run the command with its default features
        if: runner.os != 'Windows'
        run: |
          cargo test --locked -p fencepost-local --lib
          cargo run --locked -- run trial -- true
      - name: Build the wheel
        run: pip wheel --wheel-dir dist ./python
      - name: Test the installed package and its command
        run: |
          pip install dist/*.whl "$(grep '^pytest==' python/tests/requirements.txt | tr -d '\r')"
          cp python/tests/any_platform.py "$RUNNER_TEMP"
          cd "$RUNNER_TEMP"
          pytest any_platform.py
      - uses: actions/upload-artifact@v7
        with:
          name: wheel-${{ matrix.os }}
          path: dist/*.whl
