name: macOS and Arm

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      # This locale puts the day before the month in the output of ps.
      LANG: en_GB.UTF-8
      # The default of macOS is too long for the path of a Unix socket.
      TMPDIR: /tmp
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: npm test
      - run: npm run test:more
