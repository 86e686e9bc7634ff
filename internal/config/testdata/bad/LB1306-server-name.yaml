pools:
  a: { backends: ["unix:/run/app.sock"], tls: {} }
