announce:
  bgp:
    as: 65011
    peers:
      - { address: 0.0.0.0, as: 65000 }
      - { address: 10.0.0.1, as: 65000, source: "2001:db8::1", communities: ["65000:100", "65000:70000", "65000:1:2", "blue"] }
      - { address: 10.0.0.1, as: 65001, password_file: tor.key }
      - { as: 65000 }
      - { interface: eth0, address: "fe80::1", as: 65000 }
      - { interface: eth0, as: 65000, vips: [192.0.2.10, 192.0.2.0/24, 192.0.2.1/24, web] }
      - { interface: eth1, as: 65000, multihop: true }
      - { interface: eth2, as: 65000, source: 10.0.0.11 }
