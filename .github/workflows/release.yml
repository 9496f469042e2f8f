# Builds and publishes the packages of a tag that packaging/release has made. This workflow passes actionlint, but has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  packages:
    strategy:
      matrix:
        include:
          - { machine: x86_64, runner: ubuntu-24.04 }
          - { machine: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        run: |
          rustup toolchain install --no-self-update --profile minimal "$RUSTUP_TOOLCHAIN"
          sudo sh tests/lib/tools musl-gcc:musl-tools rpmbuild:rpm
      - run: packaging/build --complete ${{ matrix.machine }}-unknown-linux-musl
      - name: Install the package, and fail a service over
        run: |
          sudo dpkg -i target/packages/*.deb
          /usr/sbin/hastmon --version | grep -F "(commit $(git rev-parse --short=10 HEAD))"
          HASTMON_BIN=/usr/sbin demo/run
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.machine }}
          path: target/packages/hastmon*
          if-no-files-found: error

  publish:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - name: Write the checksums
        run: |
          # GitHub would replace the ~ of a prerelease, and the names would no longer match the list.
          shopt -s nullglob
          for file in *~*; do mv "$file" "${file//\~/.}"; done
          sha256sum hastmon* >SHA256SUMS
      - name: Publish
        run: |
          options=(--verify-tag --title "hastmon ${GITHUB_REF_NAME#v}")
          if [[ $GITHUB_REF_NAME == *-* ]]; then options+=(--prerelease); fi
          sources=$GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME
          gh release create "$GITHUB_REF_NAME" "${options[@]}" hastmon* SHA256SUMS \
            --notes "Commit $GITHUB_SHA. See the [changelog]($sources/CHANGELOG.md) and [Installing]($sources/docs/install.md)."
