name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts install Debian packages, and the tests need root, io_uring, namespaces and new loop devices.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
      volumes:
        - /dev:/dev
        - /tmp # Keeps the tests' stores off overlayfs.
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # .ci/tools installs MinIO with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run
