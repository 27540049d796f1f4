name: Full run

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        stages: [unit sim integration, e2e, e2e-serial, long]
    uses: ./.github/workflows/test.yml
    with:
      arguments: full ${{ matrix.stages }}

  postgres:
    strategy:
      fail-fast: false
      matrix:
        major: [14, 15, 16, 17, 18, 19]
    uses: ./.github/workflows/test.yml
    with:
      arguments: check postgres ${{ matrix.major }}
