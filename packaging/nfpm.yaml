# The files of the packages and of the archive, for packaging/build. It stages the built ones
# in dist/stage and sets ARCH and VERSION.
name: lbd
arch: ${ARCH}
platform: linux
version: ${VERSION}
version_schema: none
section: net
priority: optional
maintainer: The Cirque authors <cirque@localhost>
homepage: https://github.com/cirque-lb/lb
license: Apache-2.0
changelog: dist/stage/changelog.yaml
description: |-
  L4/L7 load balancer with an XDP fast path
  Cirque balances TCP, HTTP/1, HTTP/2, HTTP/3 and gRPC on bare-metal Linux hosts. An XDP
  program forwards each flow to the node that owns it, where worker processes proxy it.
recommends: [iproute2, logrotate, ca-certificates] # the last verify the server of a public CA
suggests: [prometheus]
deb:
  compression: xz
rpm:
  compression: zstd
  buildhost: localhost
  packager: The Cirque authors <cirque@localhost>
  summary: L4/L7 load balancer with an XDP fast path
contents:
  - { src: dist/stage/lbd, dst: /usr/sbin/lbd, file_info: { mode: 0755 } }
  - { src: dist/stage/lbd-signer, dst: /usr/sbin/lbd-signer, file_info: { mode: 0755 } }
  - { src: dist/stage/lbd-store, dst: /usr/sbin/lbd-store, file_info: { mode: 0755 } }
  - { src: dist/stage/lbctl, dst: /usr/bin/lbctl, file_info: { mode: 0755 } }
  - { dst: /etc/lbd, type: dir }
  - { src: packaging/lbd.yaml, dst: /etc/lbd/lbd.yaml, type: config|noreplace, file_info: { mode: 0640 } }
  - { src: packaging/lbd.logrotate, dst: /etc/logrotate.d/lbd, type: config|noreplace, file_info: { mode: 0644 } }
  - { src: packaging/lbd.service, dst: /usr/lib/systemd/system/lbd.service, file_info: { mode: 0644 } }
  - { src: packaging/lbd-stop.service, dst: /usr/lib/systemd/system/lbd-stop.service, file_info: { mode: 0644 } }
  - { src: packaging/lbd-agent.service, dst: /usr/lib/systemd/system/lbd-agent.service, file_info: { mode: 0644 } }
  - { src: packaging/lbd.sysusers, dst: /usr/lib/sysusers.d/lbd.conf, file_info: { mode: 0644 } }
  - { src: packaging/lbd.tmpfiles, dst: /usr/lib/tmpfiles.d/lbd.conf, file_info: { mode: 0644 } }
  - { src: packaging/lbd.sysctl, dst: /usr/lib/sysctl.d/60-lbd.conf, file_info: { mode: 0644 } }
  - { src: dist/stage/man/lbd.8.gz, dst: /usr/share/man/man8/lbd.8.gz, file_info: { mode: 0644 } }
  - { src: dist/stage/man/lbctl.1.gz, dst: /usr/share/man/man1/lbctl.1.gz, file_info: { mode: 0644 } }
  - { src: dist/stage/man/lbd.yaml.5.gz, dst: /usr/share/man/man5/lbd.yaml.5.gz, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbd.bash, dst: /usr/share/bash-completion/completions/lbd, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbctl.bash, dst: /usr/share/bash-completion/completions/lbctl, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbd.zsh, dst: /usr/share/zsh/vendor-completions/_lbd, packager: deb, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbctl.zsh, dst: /usr/share/zsh/vendor-completions/_lbctl, packager: deb, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbd.zsh, dst: /usr/share/zsh/site-functions/_lbd, packager: rpm, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbctl.zsh, dst: /usr/share/zsh/site-functions/_lbctl, packager: rpm, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbd.fish, dst: /usr/share/fish/vendor_completions.d/lbd.fish, file_info: { mode: 0644 } }
  - { src: dist/stage/completions/lbctl.fish, dst: /usr/share/fish/vendor_completions.d/lbctl.fish, file_info: { mode: 0644 } }
  - { dst: /usr/share/zsh, type: dir, packager: rpm } # rpm leaves folders that no package lists
  - { dst: /usr/share/zsh/site-functions, type: dir, packager: rpm }
  - { dst: /usr/share/fish, type: dir, packager: rpm }
  - { dst: /usr/share/fish/vendor_completions.d, type: dir, packager: rpm }
  - { dst: /usr/share/lbd, type: dir }
  - { dst: /usr/share/lbd/examples, type: dir }
  - { src: "examples/{cache,canary,cluster,full,grpc,http,l4,tls}.yaml", dst: /usr/share/lbd/examples/, file_info: { mode: 0644 } }
  - { src: packaging/monitoring/dashboard.json, dst: /usr/share/lbd/grafana-dashboard.json, file_info: { mode: 0644 } }
  - { src: packaging/monitoring/alerts.yml, dst: /usr/share/lbd/prometheus-alerts.yml, file_info: { mode: 0644 } }
  - { src: dist/stage/docs, dst: /usr/share/doc/lbd, type: tree }
  - { src: LICENSE, dst: /usr/share/doc/lbd/copyright, file_info: { mode: 0644 } }
scripts:
  postinstall: packaging/postinst
  preremove: packaging/prerm
  postremove: packaging/postrm
