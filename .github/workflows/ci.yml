# Runs the parts of .ci/run side by side. A branch is tested through its pull request, so each change runs once.
name: CI
on:
  push: { branches: [main] }
  pull_request:
permissions: { contents: read }
concurrency: # a push to a pull request cancels its previous run; each commit of main keeps its own
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true
jobs:
  part:
    strategy:
      fail-fast: false
      matrix:
        part: [test, check, container, lint, kernel, lab, upgrade, thorough, race, macos]
    name: ${{ matrix.part }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # .ci/run needs Debian, namespaces and BPF. Without --init, nothing reaps orphans, and tests take them for live processes.
    container: { image: "golang:1.27-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # the linters, the golden files and the upgrades need the released commits
      - { uses: actions/setup-node@v4, with: { node-version: 26 }, if: "matrix.part == 'lint'" } # Debian's is too old for ESLint
      - run: git config --system --add safe.directory "$PWD" # not --global, because the part "test" has its own HOME
      - run: .ci/run ${{ matrix.part }}
  examples: # the example modules build on the root module, so a change of its go.mod can leave them untidy
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: { image: "golang:1.27-bookworm", options: --init }
    steps:
      - uses: actions/checkout@v4
      - run: git config --system --add safe.directory "$PWD"
      - run: make e2e SUITE=filters
