pools:
  a: { backends: [], check: { udp: false } }
  b: { backends: [], check: { dns: "example..com" } }
  c: { backends: [], check: { dns: true } }
  d: { backends: [], check: { dns: example.com, tls: true } }
  e: { backends: [], check: { dns: example.com, send: x } }
  f: { backends: [], check: { udp: true, steps: [{ send: a }, { send: b }] } }
