routes:
  - { match: { client: { file: a.pem } }, respond: {} }
