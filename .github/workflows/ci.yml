# Runs each stage of .ci/run as a job: the ordinary stages for every change, and also the soak once
# a week or on request.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:
    inputs:
      soak:
        description: Also run the soak
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        env: # the other stages include everything that `quick` runs
          SKIPPED: ${{ (github.event_name == 'schedule' || inputs.soak) && 'quick' || 'quick|soak-.*' }}
        run: |
          stages=$(.ci/run --list | grep -Evx "$SKIPPED" | jq -Rnc '[inputs]')
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the packages that .ci/run installs only as root
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends libnss3-tools mariadb-server-core mariadb-client-core pgbouncer
      - run: .ci/run "$STAGE"
        env:
          STAGE: ${{ matrix.stage }}
