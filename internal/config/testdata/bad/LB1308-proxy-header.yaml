pools:
  a: { proxy_protocol: v2, protocol: grpc, backends: ["127.0.0.1:9001"] }
  b: { proxy_protocol: v3, backends: ["127.0.0.1:9002"] }
  c: { proxy_protocol: v2, backends: ["127.0.0.1:9003"] }
