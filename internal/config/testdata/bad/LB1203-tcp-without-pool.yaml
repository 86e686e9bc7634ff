listeners:
  web: { bind: ":8080" }
  db: { bind: ":5432", protocol: tcp }
routes:
  - respond: { status: 204 }
