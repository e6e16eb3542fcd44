# Runs the tests and the simulator for each push to a branch and each pull request. release.yml calls it for a tag.
name: test

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          # shellcheck source=.ci/cross-tools
          source .ci/cross-tools
          rustup toolchain install "$rust_version" --profile minimal
          rustup default "$rust_version"
          sudo .ci/install --tests
          # The examples name the PostgreSQL of Debian 12, and this system has version 16.
          sudo ln -s 16 /usr/lib/postgresql/15
      # Some tests mount file systems and create namespaces. With CI=true, a test that cannot run fails.
      - name: Run the tests as root
        run: sudo env "PATH=$PATH" "HOME=$HOME" CI=true .ci/test

  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          # shellcheck source=.ci/cross-tools
          source .ci/cross-tools
          rustup toolchain install "$rust_version" --profile minimal
          rustup default "$rust_version"
      - run: cargo sim -- --seeds 0..10
