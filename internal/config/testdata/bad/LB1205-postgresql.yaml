listeners:
  db: { bind: ":5432", protocol: tls, tls: { certificates: [{ cert: a.pem, key: a.key }], alpn: [postgresql, imap] }, pool: db }
pools:
  db: { backends: [] }
