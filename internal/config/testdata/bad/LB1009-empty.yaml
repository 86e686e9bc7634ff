listeners:
routes:
  - pool:
pools: { app: }
