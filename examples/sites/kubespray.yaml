# Kubespray: a proxy on each node, through which the kubelet reaches the API servers.
listeners:
  api: { bind: ["127.0.0.1:6443", "[::1]:6443"], protocol: tcp, pool: api }
  probe: { bind: ":8081" }
routes:
  - { match: { path: /healthz }, respond: { status: 200 } }
pools:
  api: { balance: least_request, backends: ["10.0.1.1:6443", "10.0.1.2:6443", "10.0.1.3:6443"] }
