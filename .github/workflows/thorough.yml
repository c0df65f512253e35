# Every test and mutation: each night, on request, and before a release.
name: Thorough

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  part:
    strategy:
      fail-fast: false
      matrix:
        part: [gate, simulations, specification, partitions, mutations, upgrades, soak, load, docs, benchmarks, apps, sqlite, portable]
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # the compatibility tests unpack the previous release
          persist-credentials: false
      - name: Let tests create namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/thorough ${{ matrix.part }}
        env:
          QUORUMKIT_SEED: ${{ github.run_number }}  # new seeds even without a new commit
