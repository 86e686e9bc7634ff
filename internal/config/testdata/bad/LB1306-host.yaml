listeners:
  web: { bind: ":80" }
  raw: { bind: ":81", protocol: tcp, pool: a }
routes:
  - { match: { path: /same }, filters: [rehost: "{host}:8443"], pool: a }
  - { filters: [rehost: origin.example], pool: a }
pools:
  a: { tls: { server_name: "{host}" }, check: { tcp: true, host: a.example }, backends: ["10.0.0.1:443"] }
  b: { tls: { server_name: "{host}" }, check: { http: / }, backends: ["10.0.0.1:443"] }
  c: { tls: { server_name: "{host}" }, connections: { min_idle: 1 }, backends: ["10.0.0.1:443"] }
  d: { tls: { server_name: "{host}.internal" }, backends: ["10.0.0.1:443"] }
