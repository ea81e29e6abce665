name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/nightly.yml
    with:
      long: true

  compatibility:
    uses: ./.github/workflows/run.yml
    with:
      cache: debug
      saves-cache: false
      command: scripts/setup semver-checks && scripts/semver-checks && scripts/upgrade-test

  pgo:
    uses: ./.github/workflows/run.yml
    with:
      cache: optimised
      saves-cache: false
      command: |
        scripts/setup package containers pgo
        scripts/package --pgo test
        export ONCEWARD_BIN=$(realpath target/pgo/optimised/*/release/onceward)
        ln -sfr target/debug/onceward-payments "$(dirname "$ONCEWARD_BIN")"
        .ci/run --part releases --part clients --part sample

  package:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    # The packages need a C library that is at least as new as the one they were built with.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: chown -R root . && scripts/setup package containers pgo && scripts/package release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: dist

  publish:
    needs: [test, compatibility, pgo, package]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: built
      # Both machines build the chart and the container file, so the checksums are made again for what is published.
      - run: |
          mkdir dist
          for folder in built/*; do (cd "$folder" && sha256sum --check SHA256SUMS) && cp "$folder"/* dist/ || exit; done
          cd dist && rm SHA256SUMS && sha256sum -- * >../SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' -- * ../SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
