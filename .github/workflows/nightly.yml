name: All parts

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
    inputs:
      long: { type: boolean }

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: echo "parts=$(jq -Rnc '[inputs]' <(scripts/test --parts))" >>"$GITHUB_OUTPUT"

  test:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/run.yml
    with:
      cache: ${{ (inputs.long || contains('apps black-box packages', matrix.part)) && 'optimised' || 'debug' }}
      saves-cache: ${{ !inputs.long && matrix.part == 'black-box' }}
      # Some long tests judge latencies, which only the optimised build can meet.
      command: ${{ inputs.long && 'ONCEWARD_LONG=1 .ci/run --release' || '.ci/run' }} --part ${{ matrix.part }}

  go-modules:
    uses: ./.github/workflows/run.yml
    with:
      cache: debug
      saves-cache: false
      command: scripts/setup go && ONCEWARD_GO_MOD=1 scripts/test the_client_for_go

  advisories:
    uses: ./.github/workflows/run.yml
    with:
      cache: debug
      saves-cache: false
      command: scripts/setup lint && scripts/lint --advisories
