listeners:
  web:
    bind: ":443"
    protocol: https
    tls:
      certificates: [{ cert: a.pem, key: gone.key }]
      client_ca: gone.pem
