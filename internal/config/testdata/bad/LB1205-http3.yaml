listeners:
  plain: { bind: "127.0.0.1:80", http3: true }
  behind: { bind: "127.0.0.1:443", protocol: https, http3: true, proxy_protocol: { from: ["10.0.0.0/8"] }, tls: { certificates: [{ cert: a.pem, key: a.key }] } }
  early: { bind: "127.0.0.1:81", quic: { early_data: true } }
routes:
  - pool: app
pools:
  app: { backends: ["127.0.0.1:1"] }
