name: nightly

on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    strategy:
      fail-fast: false
      matrix:
        part: [features, upgrade, packages, suites, guides, kernels, hosts, platforms, load]
    uses: ./.github/workflows/xtask.yml
    with:
      command: test --part ${{ matrix.part }}

  dependencies:
    uses: ./.github/workflows/xtask.yml
    with:
      command: deny
