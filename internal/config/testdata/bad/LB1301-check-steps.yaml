pools:
  a: { backends: [], check: { tcp: true, send: x, steps: [{ receive: y }] } }
  b: { backends: [], check: { tcp: true, steps: [{}, { send: a, send_hex: "61" }, { receive_hex: "0x1" }] } }
  c: { backends: [], check: { redis: { user: u }, steps: [{ send: a }] } }
