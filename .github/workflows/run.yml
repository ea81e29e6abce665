name: Run a command

on:
  workflow_call:
    inputs:
      command: { type: string, required: true }
      cache: { type: string, required: true, description: Commands that make the same builds share this name. }
      saves-cache: { type: boolean, default: true }

jobs:
  run:
    runs-on: ubuntu-24.04
    # The tests install Debian's packages, and make network namespaces and containers.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --ulimit nofile=65536:65536
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ inputs.cache }}
          save-if: ${{ inputs.saves-cache }}
          cache-directories: |
            ~/.cache/onceward
            ~/.cache/ccache
      - run: chown -R root . && bash -ec "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
