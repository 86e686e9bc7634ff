listeners:
  tls:
    bind: ":443"
    protocol: https
    tls:
      certificates:
        - { key: a.key }
        - { cert: a.pem }
        - {}
