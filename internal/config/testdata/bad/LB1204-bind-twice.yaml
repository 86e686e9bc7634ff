admin: { http: "127.0.0.1:9900" }
listeners:
  a: { bind: ":80" }
  b: { bind: "0.0.0.0:80" }
  c: { bind: "127.0.0.1:9900" }
  d: { bind: "192.0.2.1:80" }
  e: { bind: "[::ffff:192.0.2.1]:80" }
