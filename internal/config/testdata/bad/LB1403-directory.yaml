listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [{ cert: certs/ }] } }
