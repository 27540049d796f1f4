name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      arguments:
        description: The arguments of .ci/run.
        type: string

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The tests use Debian 12's packages, and create namespaces and mounts.
    container:
      image: node:26-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run ${{ inputs.arguments }}
