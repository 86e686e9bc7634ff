listeners:
  web: { bind: ":443", protocol: https }
