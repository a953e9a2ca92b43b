name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.command }} on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"] # the versions that the controller supports
        command: [scripts/test, scripts/test --all]
        include:
          # Only --all runs as root. The other command has to skip the tests that need root.
          - command: scripts/test --all
            skip: "no"
    env:
      FAULTLINE_SKIP: ${{ matrix.skip }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests run the latest release
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - name: Let the tests' users create namespaces and read the checkout
        if: matrix.skip == 'no'
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          chmod o+x ~
      - run: ${{ matrix.command }}
