pools:
  app:
    discover: { func: mine }
