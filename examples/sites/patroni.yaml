# PostgreSQL with Patroni: clients reach the leader, which the REST API of each member reports.
listeners:
  postgres: { bind: ":5000", protocol: tcp, pool: leader }
pools:
  leader:
    balance: first # one writer; a failover closes the connections to the previous one
    check: { http: /primary, port: 8008 }
    backends: ["10.0.4.1:5432", { address: "10.0.4.1:5433", check_port: 8009 }]
