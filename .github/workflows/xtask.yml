# Runs one command of `cargo xtask` as root on Debian. The other workflows say which, and when.
name: xtask

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      artifact:
        description: The name under which the packages of `dist` are kept.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  xtask:
    name: ${{ inputs.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95.0-bookworm
      # The tests run containers and eBPF programs, which know the host's process IDs and cgroups.
      options: --privileged --pid=host --cgroupns=host
      volumes:
        - /sys/fs/bpf:/sys/fs/bpf
        - /lib/modules:/lib/modules
        # containerd cannot put its overlays on the container's own.
        - /tmp
    env:
      CARGO_INCREMENTAL: 0
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      # The checkout belongs to the runner's user.
      - run: git config --system --add safe.directory '*'
      - uses: actions/checkout@v5
        with:
          # The part `upgrade` builds earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - run: echo "$COMMAND" | xargs cargo xtask
        env:
          COMMAND: ${{ inputs.command }}
      - if: inputs.artifact != ''
        uses: actions/upload-artifact@v5
        with:
          name: ${{ inputs.artifact }}
          path: |
            target/dist
            target/*-linux-gnu/dist
          if-no-files-found: error
