pools:
  a: { backends: [{ address: "10.0.0.1:80", check_port: 81 }] }
  b: { backends: ["unix:/run/b"], check: { http: /, port: 81 } }
  c: { backends: [], check: { tcp: true, headers: { a: b } } }
  d: { backends: [], check: { http: /, headers: { Host: a, connection: close, x: "a\nb" } } }
  e: { backends: [], tls: {}, check: { http: /, port: 81, certificate: 7d } }
  f: { backends: ["10.0.0.1:80"], check: { tcp: true, address: 0.0.0.0 } }
