pools:
  app:
    check: { http: /healthz, expect: 200-99, host: "a\nb" }
    backends: []
