# Nextcloud All-in-One: TLS for its web server. lbd obtains the certificate, so the ACME client of the original is not needed.
listeners:
  web: { bind: ":443", protocol: https, tls: { certificates: [acme: cloud.example] } }
routes:
  - { match: { host: cloud.example }, pool: nextcloud }
pools:
  nextcloud: { backends: ["localhost:11000"] }
