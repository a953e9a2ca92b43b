name: nightly

# The Raft tests are listed as skipped, because the runner does not have RedisRaft.
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      FAULTLINE_SKIP: "no"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests run the latest release
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Let the tests' users create namespaces and read the checkout
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          chmod o+x ~
      - run: scripts/test --nightly
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: fuzzer-findings
          path: ~/.cache/faultline/fuzz/*/findings
          include-hidden-files: true
          if-no-files-found: ignore
