listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }, { cert: a.pem, key: b.key }] } }
