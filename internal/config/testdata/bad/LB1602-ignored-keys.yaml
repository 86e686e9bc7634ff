fastpath: { interfaces: [eth0] }
listeners:
  db: { bind: "192.0.2.10:5432", protocol: tcp, pool: proxied }
pools:
  least: { balance: least_request, slow_start: 30s, backends: ["10.0.1.1:80"] }
  hashed: { balance: maglev, hash: { client: true }, backends: ["10.0.1.1:80"] }
  unchecked: { tls: {}, backends: ["10.0.1.1:443"] }
  checked: { tls: {}, check: { http: / }, backends: ["10.0.1.1:443"] }
  proxied: { balance: least_request, backends: ["10.0.1.1:5432"] }
  names: { tls: {}, check: { dns: example.com }, backends: ["10.0.1.1:53"] }
services:
  a: { bind: "192.0.2.11:1", pool: least }
  b: { bind: "192.0.2.11:2", pool: least }
  c: { bind: "192.0.2.11:3", pool: hashed }
  d: { bind: "192.0.2.11:4", pool: unchecked }
  e: { bind: "192.0.2.11:5", pool: checked }
  f: { bind: "192.0.2.11:6", pool: proxied }
  g: { bind: "192.0.2.11:7", pool: names }
