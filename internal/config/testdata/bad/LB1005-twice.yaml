pools:
  app:
    backends: ["127.0.0.1:9001"]
  app:
    backends: ["127.0.0.1:9002"]
