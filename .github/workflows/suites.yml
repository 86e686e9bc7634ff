# Runs the suites of one occasion in test/suite, each on its own machine. weekly.yml and release.yml call it.
name: Suites
on:
  workflow_call:
    inputs:
      occasion: { type: string, required: true }
permissions: { contents: read }
jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      suites: ${{ steps.due.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
      - id: due
        run: echo "suites=$(test/suite e2e due ${{ inputs.occasion }} | jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"
  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    name: ${{ matrix.suite }}
    runs-on: ubuntu-latest
    container: { image: "golang:1.27-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # the suites ci and upgrade need the released commits
      - run: git config --system --add safe.directory "$PWD" # not --global, because .ci/run changes HOME
      - run: test/suite e2e packages ${{ matrix.suite }} | xargs .ci/install
      - if: matrix.suite == 'databases' # Debian has no MinIO
        uses: mamba-org/setup-micromamba@v2
        with: { environment-name: minio, create-args: minio-server minio-client, init-shell: none }
      - if: matrix.suite == 'databases'
        run: ln -s "$MAMBA_ROOT_PREFIX"/envs/minio/bin/minio "$MAMBA_ROOT_PREFIX"/envs/minio/bin/mc /usr/local/bin/
      - if: inputs.occasion == 'release'
        run: make release ARGS=${{ matrix.suite }}
      - if: inputs.occasion != 'release'
        run: make e2e SUITE=${{ matrix.suite }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.suite }}
          path: |
            bin/*-logs
            bin/release
            bin/soak
            **/testdata/fuzz
