# Publishes what cannot be taken back, once a person has published the draft release. CONTRIBUTING.md has the setup.
name: Publish

on:
  release:
    types: [published]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  images:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: gh release download "$GITHUB_REF_NAME" --pattern '*_image.tar'
      - run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          packaging/publish "ghcr.io/${GITHUB_REPOSITORY,,}" ./*_image.tar

  crates:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Cargo builds all shipped crates from their archives first, and uploads each after those that it depends on.
      - run: cargo publish --locked
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  laboratory:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: read
      pages: write
      id-token: write
    environment: github-pages
    steps:
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release download "$GITHUB_REF_NAME" --pattern quorate_linux_amd64 --output quorate
          chmod +x quorate
          ./quorate lab --export _site
          gh release download "$GITHUB_REF_NAME" --pattern quorate_licenses_amd64.txt --output _site/licenses.txt
          # Publish the same manual that the release's Debian package contains.
          gh release download "$GITHUB_REF_NAME" --pattern 'quorate_*_amd64.deb' --output quorate.deb
          dpkg-deb --extract quorate.deb package
          mv package/usr/share/doc/quorate/html _site/manual
      - uses: actions/upload-pages-artifact@v5
      - uses: actions/deploy-pages@v5
