# Kubernetes with kubeadm: the API servers behind one address. They terminate TLS themselves.
listeners:
  api: { bind: ":6443", protocol: tcp, pool: api }
pools:
  api:
    check: { http: /healthz, tls: true }
    backends: ["control1.example:6443", "control2.example:6443", "control3.example:6443"]
