# gRPC: HTTP/2 to clients and backends, gRPC's own health checks.
admin: { http: "127.0.0.1:9900" } # the dashboard, /metrics, /healthz, /readyz
log: { access: "off" }
listeners:
  rpc:
    bind: ":443"
    protocol: https
    tls: { certificates: [{ cert: /etc/lbd/rpc.pem, key: /etc/lbd/rpc.key }] }
routes:
  - match: { path: /shop.Cart/ }
    pool: cart
pools:
  cart:
    protocol: grpc
    balance: least_request
    check: { grpc: shop.Cart }
    backends: ["10.0.3.1:50051", "10.0.3.2:50051"]
