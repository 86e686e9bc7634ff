listener:
  web: { bind: ":8080" }
pools:
  app:
    bakends: ["127.0.0.1:9001"]
    backends: []
    colour: blue
