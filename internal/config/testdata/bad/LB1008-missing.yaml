listeners:
  web: { protocol: http }
pools:
  app:
    backends:
      - { weight: 2 }
  other: { balance: random }
