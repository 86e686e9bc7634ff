listeners:
  a: { bind: ":443", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }], client_ca: a.pem, client_crl: half.pem } }
  b: { bind: ":444", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }], client_ca: a.pem, client_crl: a.key } }
  c: { bind: ":445", protocol: https, tls: { certificates: [{ cert: a.key, key: a.pem }] } }
