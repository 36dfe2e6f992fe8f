name: Nightly
on:
  schedule:
    - cron: '43 1 * * *'
  workflow_dispatch:
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The upgrade tests build older releases.
          fetch-depth: 0
      - uses: ./.github/actions/set-up
      - name: Run all suites
        run: sudo -H tests/run.sh --all
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs
          path: /var/cache/kybern/all
