pools:
  app:
    backends: ["10.0.0.1:80"]
    check: { func: mine, tls: true }
