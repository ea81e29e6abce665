name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # The tests install Debian's packages, and make network namespaces and containers.
    container:
      image: rust:1-bookworm
      options: --privileged --init --ulimit nofile=65536:65536
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: chown -R root . && .ci/run
        env:
          # A release is tested with full optimisation.
          ONCEWARD_LIGHT_BUILD: ${{ github.ref_type == 'tag' && '0' || '1' }}
