workers: { processes: 0, threads: 99999999999999999999 }
drain: { timeout: -1s }
limits: { head: 1GiB }
routes:
  - retry: { attempts: 11, budget: 120% }
    timeout: { request: 9000h }
    respond: { status: 99 }
pools:
  app: { backends: [{ address: "127.0.0.1:9001", weight: -1 }] }
