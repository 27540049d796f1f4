name: Searches and outside software

on:
  schedule:
    - cron: "17 2 * * 4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each search begins at a random seed, and prints the command that repeats a failure.
  check:
    strategy:
      fail-fast: false
      matrix:
        check: [sim --seeds 20000, twin --seeds 2000, protocol --sequences 100000, suites, apps]
    uses: ./.github/workflows/test.yml
    with:
      arguments: check ${{ matrix.check }}

  # The server bundles development dependencies, so they count too.
  audit:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - run: npm audit --include=dev --audit-level=high
