# The measurements that the README's chart shows. After a change, run: go run ./bench/chart
# The bars of one comparison come from one run. A bar has the median of its rounds, and the range if there were several.
- title: Reconnects during 50 upgrades
  detail: 59 clients; nginx and HAProxy are reloaded; one run
  command: make e2e SUITE=handover
  measured: see "Connections through upgrades" in bench/README.md
  bars:
    - { name: Cirque, value: 0 }
    - { name: nginx, value: 608 }
    - { name: HAProxy, value: 608 }
- title: p99 latency when one of six backends is slow
  detail: that backend takes five times as long; one run
  unit: ms
  command: make bench SUITE=incident
  measured: on two cores of an AMD EPYC with Linux 7.3
  bars:
    - { name: Cirque, value: 144 }
    - { name: nginx, value: 308 }
    - { name: HAProxy, value: 297 }
- title: Time until a page shows its main image
  detail: Chromium on a mobile link; median of 3 rounds
  unit: ms
  command: make bench SUITE=wan ARGS="-only 'main picture in Chromium, HTTP/2'"
  measured: on two cores of an AMD EPYC with Linux 7.3
  bars:
    - { name: Cirque, value: 1032, range: [1028, 1055] }
    - { name: nginx, value: 2371, range: [2334, 3102] }
    - { name: HAProxy, value: 3606, range: [3593, 3610] }
- title: CPU time per HTTP/1 request
  detail: 1 KiB responses on a busy proxy; median of 9 rounds
  unit: µs
  command: make bench SUITE=l7 ARGS="-only '64 connections' -rounds 9 -length 2s"
  measured: beside nginx 1.30.6, HAProxy 3.2.26 and Pingora 0.9.1, on two cores of an AMD EPYC with Linux 7.3
  bars:
    - { name: Cirque, value: 15.9, range: [14.5, 23.5] }
    - { name: nginx, value: 16.9, range: [15.2, 25.5] }
    - { name: HAProxy, value: 17.8, range: [17.2, 29.0] }
    - { name: Pingora, value: 24.4, range: [22.8, 43.0] }
- title: CPU time to forward a TCP packet
  detail: and its reply; with DSR, the server replies directly; 7 rounds
  unit: µs
  command: make bench SUITE=forwarding ARGS="-only 'a TCP packet'"
  measured: see "Real traffic through one host" in bench/README.md
  bars:
    - { name: Cirque DSR, value: 0.7, range: [0.7, 0.8] }
    - { name: Cirque NAT, value: 4.5, range: [4.4, 4.6] }
    - { name: routing, value: 2.6, range: [2.5, 2.7] }
    - { name: nftables, value: 3.7, range: [3.7, 3.8] }
    - { name: HAProxy, value: 11.3, range: [11.1, 11.4] }
