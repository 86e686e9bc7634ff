# The objects of the site. All timeouts have their defaults. {dir} is the directory of the run.
listeners:
  web:
    bind: "10.88.0.50:443"
    protocol: https
    tls: { certificates: [{ cert: "{dir}/site.pem", key: "{dir}/site.key" }] }
  sql:
    bind: "10.88.0.50:5432"
    protocol: tls
    tls: { certificates: [{ cert: "{dir}/site.pem", key: "{dir}/site.key" }], alpn: postgresql }
    pool: postgres
routes:
  - { match: { host: id.example }, pool: id }
  - { match: { host: shop.example, path: /oauth2/ }, pool: sso }
  - match: { host: shop.example }
    filters:
      - forward_auth: { pool: sso, path: /, copy: [x-auth-request-email] }
      - compress
      - cache
    pool: shop # until the release
  - match: { host: api.example, path: /shop.Stock/ }
    filters:
      - jwt: { issuer: "https://id.example", audience: api, keys: "http://id.example/jwks", pool: id, claims: { x-user: sub } }
    pool: stock
  - match: { host: api.example, path: /api/ }
    filters:
      - jwt: { issuer: "https://id.example", audience: api, keys: "http://id.example/jwks", pool: id, claims: { x-user: sub } }
    pool: shop
pools:
  id: { backends: ["10.88.0.101:3000"] }
  sso: { check: { http: /ping }, backends: ["10.88.0.101:4180"] }
  postgres: { backends: ["10.88.0.101:5432"] }
  shop: { sticky: edge, check: { http: /healthz }, discover: { etcd: /shop/, url: "http://10.88.0.101:2379" } }
  next: { sticky: edge, check: { http: /healthz }, backends: ["10.88.0.101:8004"] }
  stock: { protocol: grpc, discover: { etcd: /stock/, url: "http://10.88.0.101:2379" } }
