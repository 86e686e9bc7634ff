# OpenShift on your own machines: the API, the machine configuration and the ingress routers.
# Remove the bootstrap machine after the installation.
listeners:
  api: { bind: ":6443", protocol: tcp, pool: api }
  machines: { bind: ":22623", protocol: tcp, pool: machines }
  https: { bind: ":443", protocol: tcp, pool: https }
  http: { bind: ":80", protocol: tcp, pool: http }
pools:
  api:
    check: { http: /readyz, tls: true }
    backends: ["control1:6443", "control2:6443", "control3:6443", { address: "bootstrap:6443", backup: true }]
  machines:
    check: { tcp: true }
    backends: ["control1:22623", "control2:22623", "control3:22623", { address: "bootstrap:22623", backup: true }]
  https: { balance: maglev, check: { tcp: true }, backends: ["worker1:443", "worker2:443"] } # a client stays on one router
  http: { balance: maglev, check: { tcp: true }, backends: ["worker1:80", "worker2:80"] }
