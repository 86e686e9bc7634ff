geoip: { country: geo.tar.gz }
log: { fields: { as: "{client.as}" } }
routes:
  - { match: { country: [UK, Germany], as: 0 }, respond: {} }
