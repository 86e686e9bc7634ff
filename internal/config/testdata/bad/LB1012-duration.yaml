drain: { timeout: 30 }
pools:
  app:
    check: { tcp: true, interval: 2sec, timeout: fast }
    backends: []
