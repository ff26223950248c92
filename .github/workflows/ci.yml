name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    strategy:
      fail-fast: false
      # Changes get the step `run`, which is .ci/run. The weekly run has the checks that take too long for that.
      matrix:
        step: ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '["run"]' || '["whole", "semver", "upgrade", "nodes", "deny", "advisories"]') }}
    name: ${{ matrix.step }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.step == 'run' && 90 || 240 }}
    # The scripts install Debian packages, and the tests need root, io_uring, namespaces, control groups and new loop devices.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host
      volumes:
        - /dev:/dev
        - /tmp # Keeps the tests' stores off overlayfs.
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # `semver` and `upgrade` build the last release.
      # The checkout belongs to the runner's user.
      - run: git config --global --add safe.directory '*'
      # This installs Python below, and MinIO in .ci/tools.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install Python, since the image's is too old
        run: |
          micromamba create -qy -p /opt/python --override-channels -c conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3 /usr/local/bin/python3
      - run: .ci/full tools ${{ matrix.step }}
