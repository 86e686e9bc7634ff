# test: repeat 10001 times
pools:
  a: {}
