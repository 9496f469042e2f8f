# Runs .ci/run. This workflow passes actionlint, but has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The tests install Debian's packages. The Rust version is fixed, because each new clippy adds warnings.
      image: rust:1.100-bookworm
      # The tests create namespaces, control groups and loop devices.
      options: --privileged --init --volume /dev:/dev --volume /lib/modules:/lib/modules:ro
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the latest release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --system --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
