listeners:
  web: { bind: ":443", tls: { certificates: [{ cert: a.pem, key: a.key }] } }
