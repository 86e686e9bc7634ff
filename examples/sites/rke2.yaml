# RKE2: the registration of nodes and the Kubernetes API.
listeners:
  registration: { bind: ":9345", protocol: tcp, pool: registration }
  api: { bind: ":6443", protocol: tcp, pool: api }
pools:
  registration: { check: { tcp: true }, backends: ["10.0.1.1:9345", "10.0.1.2:9345", "10.0.1.3:9345"] }
  api: { check: { tcp: true }, backends: ["10.0.1.1:6443", "10.0.1.2:6443", "10.0.1.3:6443"] }
