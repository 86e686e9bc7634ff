name: CI
on: [push, pull_request]
permissions: { contents: read }
jobs:
  test:
    runs-on: ubuntu-latest
    container: { image: "golang:1.26-bookworm", options: --privileged } # .ci/run needs Debian, namespaces and BPF
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
      - run: go run golang.org/x/vuln/cmd/govulncheck@latest ./...
