log: { level: trace }
fastpath: { mode: driver }
pools:
  app:
    balance: least_requests
    backends: []
routes:
  - redirect: { status: 200, path: / }
