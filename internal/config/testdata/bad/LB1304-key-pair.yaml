pools:
  a: { backends: [], tls: { cert: c.pem } }
