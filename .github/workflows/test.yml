name: test

on: [push, pull_request]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/xtask.yml
    with:
      command: test
