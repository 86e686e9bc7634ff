listeners:
  web: { bind: ":8080" }
routes:
  - pool: app
pools:
  app:
    check: { http: / }
    backends: ["${APP:-app:8000}"] # the name of the service stands for all its containers
