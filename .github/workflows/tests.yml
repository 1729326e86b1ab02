name: Tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

# Weekly and manual runs add the repetitions, the newest dependencies and `.ci/weekly`.
# A release calls this workflow with the push of its tag as the event, and adds only the repetitions.
jobs:
  stage:
    name: ${{ matrix.stage }}, ${{ matrix.dependencies }} dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.stage == 'repetitions' && 240 || 60 }}
    strategy:
      fail-fast: false
      matrix:
        stage: [check, docs, test, offline, live, upgrades, clients, containers, repetitions]
        dependencies: [pinned, newest]
        exclude:
          - stage: ${{ contains('push pull_request', github.event_name) && github.ref_type != 'tag' && 'repetitions' || '' }}
          - dependencies: ${{ contains('push pull_request', github.event_name) && 'newest' || '' }}
    env:
      CONSTRAINTS: ${{ matrix.dependencies == 'pinned' && 'constraints.txt' || '/dev/null' }}
    steps:
      - &checkout
        uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The upgrade tests run earlier releases.
      - uses: mamba-org/setup-micromamba@v3
      # Some tests mount file systems, which requires root.
      - run: sudo env "PATH=$PATH" "CONSTRAINTS=$CONSTRAINTS" .ci/run ${{ matrix.stage }}
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.dependencies }}-${{ matrix.stage }}
          path: build/ci/${{ matrix.stage }}.*
          overwrite: true

  weekly:
    if: ${{ contains('schedule workflow_dispatch', github.event_name) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        job: [seeds, explore, mutations, benchmarks]
    steps:
      - *checkout
      - uses: mamba-org/setup-micromamba@v3
      - run: sudo env "PATH=$PATH" .ci/weekly ${{ matrix.job }}

  census:
    needs: stage
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - *checkout
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/download-artifact@v8
        with:
          pattern: pinned-*
          merge-multiple: true
          path: build/ci
      - run: sudo env "PATH=$PATH" .ci/run census
