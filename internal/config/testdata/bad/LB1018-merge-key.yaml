pools:
  app: &app { backends: ["127.0.0.1:9001"] }
  other:
    <<: *app
