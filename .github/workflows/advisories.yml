name: Advisories
on:
  schedule:
    - cron: '17 5 * * 1'
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_call:
permissions:
  contents: read
jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - name: Check the dependencies
        run: sudo -H tests/advisories.sh
