pools:
  app: { backends: &app ["127.0.0.1:9001"] }
  other: { backends: *ap }
