pools:
  a: { backends: [], check: { interval: 5s } }
  b: { backends: [], check: { http: /, tcp: true } }
  c: { backends: [], check: { http: healthz } }
  d: { backends: [], check: { tcp: true, expect: 200 } }
  f: { backends: [], check: { tcp: true, host: a.example } }
  e: { backends: [], check: { tcp: false } }
  g: { backends: [], check: { tcp: true, method: HEAD, body: ok } }
  h: { backends: [], check: { http: /, send: x, receive: y, certificate: 24h } }
  i: { backends: [], check: { http: /, method: HEAD, body: ok, fast: 3s } }
