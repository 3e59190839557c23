# Checks every change and builds its packages. A tag vX.Y.Z gets the long checks too, and becomes a draft release.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.ref_type == 'tag' && 360 || 60 }}
    container:
      # As root on Debian, .ci/run installs what it needs. Its tests of network cuts and packages need namespaces.
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/haskell
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - if: github.ref_type == 'tag' && runner.environment == 'github-hosted'
        name: Make room for the long checks, because a runner promises only 14 GB
        run: find /unused -mindepth 2 -delete && df -h .
      - uses: actions/checkout@v5
        with:
          # The test of upgrades builds an earlier release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
      - if: github.ref_type != 'tag'
        run: .ci/run
      - if: github.ref_type == 'tag'
        # The first two need control groups of version 1, which runners lack. The last depends on Debian unstable.
        run: NO_SKIPS=1 MAY_SKIP='chart-heals|secure-kubernetes|kubernetes-exam' .ci/run full

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: for host in 2 3 4; do sudo ifconfig lo0 alias 127.0.0.$host; done
      - run: ulimit -n 10240 && cargo test --no-fail-fast

  packages:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y iproute2 man-db systemd
      - run: rustup component add llvm-tools
      - run: cargo install --locked mdbook@0.5.2
      - run: packaging/build
      - run: tests/e2e/packages.sh target/packages
      - if: github.ref_type == 'tag'
        name: The tag is the program's version, and the changelog has its section
        run: |
          version=${GITHUB_REF_NAME#v}
          test "$(target/packages/quorate --version)" = "quorate $version"
          awk -v heading="## $version" '/^## / { within = $0 == heading; next } within' CHANGELOG.md >target/packages/NOTES.md
          test -s target/packages/NOTES.md
      - name: The files of both processors get different names
        working-directory: target/packages
        run: |
          mv quorate quorate_linux_${{ matrix.architecture }}
          mv quorate_licenses.txt quorate_licenses_${{ matrix.architecture }}.txt
          for image in *_image.tar; do mv "$image" "${image%_image.tar}_${{ matrix.architecture }}_image.tar"; done
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.architecture }}
          path: |
            target/packages/quorate*
            target/packages/NOTES.md
          if-no-files-found: error

  release:
    if: github.ref_type == 'tag'
    needs: [check, packages]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum quorate* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file NOTES.md quorate* SHA256SUMS
