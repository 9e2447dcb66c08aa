# Builds the packages, the agent's image and its chart, and keeps them as the run's artifacts.
name: release

on:
  push:
    tags: [v*]

permissions:
  contents: read

jobs:
  dist:
    strategy:
      matrix:
        target: [x86_64-unknown-linux-gnu, aarch64-unknown-linux-gnu]
    uses: ./.github/workflows/xtask.yml
    with:
      command: dist --target ${{ matrix.target }} --tag ${{ github.ref_name }}
      artifact: warren-${{ github.ref_name }}-${{ matrix.target }}
