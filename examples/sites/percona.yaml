# Percona XtraDB Cluster: all nodes accept writes. The check signs in, so that no node blocks the address of lbd.
listeners:
  mysql: { bind: ":3306", protocol: tcp, pool: cluster }
pools:
  cluster: { check: { mysql: lbd_check }, backends: ["10.0.4.1:3306", "10.0.4.2:3306", "10.0.4.3:3306"] }
