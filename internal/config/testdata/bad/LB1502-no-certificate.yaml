listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [{ cert: none.pem, key: a.key }], client_ca: empty.pem } }
routes:
  - respond: { status: 204 }
