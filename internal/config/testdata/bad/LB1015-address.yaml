node: { address: edge-1.example }
admin: { http: "9900" }
cluster: { bind: "127.0.0.1:7946", join: ["127.0.0.1"] }
listeners:
  a: { bind: 8080 }
  b: { bind: "192.0.2.10" }
  c: { bind: "*:80" }
  d: { bind: "localhost:80" }
  e: { bind: "192.0.2.10:99999" }
pools:
  app:
    backends: ["backend.example", "10.0.0.300:80", "127.0.0.1", "0.0.0.0:80", "127.0.0.1:0", "unix:run/app.sock"]
