listeners: { web: { bind: ":80" } }
routes: [ { pool: a }, { pool: b } ]
pools:
  a: { bind: "0.0.0.0", backends: ["192.0.2.1:80"] }
  b: { bind: "2001:db8::5", backends: ["192.0.2.1:80", "[2001:db8::1]:80", "unix:/run/app"] }
