# The README's chart. Its values are cells of the tables in bench/README.md. After a change, run: go run ./bench/report -chart
- title: Reconnects during 50 upgrades
  detail: 59 clients; nginx and HAProxy are reloaded; one run
  table: 50 upgrades or reloads
  column: reconnects
  bars: [{ name: Cirque, row: lbd }, { name: nginx, row: nginx }, { name: HAProxy, row: haproxy }]
- title: p99 latency when one of six backends is slow
  detail: that backend takes five times as long; one run
  unit: ms
  table: p99 in ms
  row: 6 backends, one is 5 times slower
  bars: [{ name: Cirque, column: lbd }, { name: nginx, column: "nginx, tuned" }, { name: HAProxy, column: "HAProxy, tuned" }]
- title: CPU time per HTTP/2 request
  detail: 1 KiB responses on a busy proxy
  unit: µs
  table: "µs of CPU per request: median (spread)"
  row: HTTP/2 (16 x 10) -> HTTP/1
  bars: [{ name: Cirque, column: lbd }, { name: nginx, column: nginx }, { name: HAProxy, column: HAProxy }, { name: h2o, column: h2o }]
- title: CPU time per HTTP/1 request
  detail: 1 KiB responses on a busy proxy
  unit: µs
  table: "µs of CPU per request: median (spread)"
  row: HTTP/1 -> HTTP/1
  bars: [{ name: Cirque, column: lbd }, { name: nginx, column: nginx }, { name: HAProxy, column: HAProxy }, { name: h2o, column: h2o }]
- title: CPU time to forward a TCP packet
  detail: and its reply, on virtual interfaces; DSR carries no reply
  unit: ns
  table: ns of CPU, on veths
  row: a TCP packet
  bars:
    - { name: Cirque DSR, column: "`gue`" }
    - { name: Cirque NAT, column: "`nat`" }
    - { name: nftables, column: nftables }
    - { name: HAProxy, column: HAProxy }
