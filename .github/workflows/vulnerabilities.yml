# Checks each change for known vulnerabilities, and main every day, because new ones are published while the code stays the same.
name: Vulnerabilities
on:
  push: { branches: [main] }
  pull_request:
  schedule: [{ cron: "43 4 * * *" }]
  workflow_dispatch:
permissions: { contents: read }
jobs:
  govulncheck:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container: { image: "golang:1.27-bookworm", options: --init }
    steps:
      - uses: actions/checkout@v4
      - run: git config --system --add safe.directory "$PWD"
      - run: go run golang.org/x/vuln/cmd/govulncheck@latest ./...
