name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [check, test, debian13, slow, simulation, faults]
    runs-on: ubuntu-24.04
    container:
      image: debian:12
      # The tests create mounts, network namespaces and control groups.
      options: --privileged --cgroupns=host --init
    timeout-minutes: 60
    steps:
      - name: Install what the next two steps need
        run: apt-get update && apt-get install --yes bzip2 ca-certificates git
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory '*'
      - run: bash .ci/run ${{ matrix.stage }}

  demo:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: make demo
      - name: Show the nodes' logs
        if: failure()
        run: tail -n 100 "${TMPDIR:-/tmp}"/concordat-demo-*/*/node.log
