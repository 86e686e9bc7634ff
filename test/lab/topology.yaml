# The lab: a small data centre around one router. Every other machine hangs on
# a link of its own, a /30 where the router has the first address and the
# machine the second. `make lab` builds it of network namespaces, vagrant/ of
# virtual machines.
vip: 192.0.2.10:80
mtu: 1600 # of the nodes' links: 1500 and what encapsulation adds
machines:
  - { name: router, role: router }
  - { name: client, role: client, link: 10.77.1.0/30 }
  - { name: edge-1, role: node, link: 10.77.11.0/30 }
  - { name: edge-2, role: node, link: 10.77.12.0/30 }
  - { name: edge-3, role: node, link: 10.77.13.0/30 }
  - { name: origin-1, role: backend, link: 10.77.21.0/30 }
  - { name: origin-2, role: backend, link: 10.77.22.0/30 }
  - { name: origin-3, role: backend, link: 10.77.23.0/30 }
