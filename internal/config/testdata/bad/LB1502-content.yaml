listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [{ cert: half.pem, key: a.key }, { cert: a.pem, key: a.pem }] } }
pools:
  app: { tls: { ca: a.key }, backends: ["127.0.0.1:9001"] }
