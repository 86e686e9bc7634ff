version: 2
updates:
  # The example modules list the root module's requirements as indirect ones, and stop building if they fall behind.
  # So one pull request updates all modules, with their indirect requirements. Dependabot does not tidy one module after
  # a change of another. If CI's job "examples" fails for that reason, run this on the branch:
  #
  #   for module in examples/*/go.mod; do go -C "${module%/go.mod}" mod tidy; done
  - package-ecosystem: gomod
    directories: [/, /examples/*, /packaging/tools, /test/conformance/grpc]
    schedule: { interval: monthly }
    allow: [{ dependency-type: all }]
    ignore: [{ dependency-name: github.com/cirque-lb/lb }] # the examples replace it by this tree
    groups:
      modules: { patterns: ["*"] }
      vulnerable-modules: { applies-to: security-updates, patterns: ["*"] }
    commit-message: { prefix: all }
  - package-ecosystem: npm
    directory: /.ci/linters
    schedule: { interval: monthly }
    groups:
      linters: { patterns: ["*"] }
    commit-message: { prefix: ci }
  - package-ecosystem: github-actions
    directory: /
    schedule: { interval: monthly }
    groups:
      actions: { patterns: ["*"] }
    commit-message: { prefix: ci }
