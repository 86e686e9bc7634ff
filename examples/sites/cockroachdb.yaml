# CockroachDB: SQL connections go to the nodes whose HTTP port reports that they are ready.
listeners:
  sql: { bind: ":26257", protocol: tcp, pool: nodes }
pools:
  nodes:
    check: { http: "/health?ready=1", port: 8080 }
    backends: ["roach1:26257", "roach2:26257", "roach3:26257"]
