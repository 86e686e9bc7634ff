listeners:
  web: { bind: ":8080"
