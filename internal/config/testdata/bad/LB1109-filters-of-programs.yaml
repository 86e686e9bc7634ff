routes:
  - filters: [tenants, cache]
  - { filters: [tenants], respond: { body: ok } }
listeners:
  plain: { bind: ":80", filters: [tenants] }
  some: { bind: ":443", protocol: https, tls: {}, filters: [{ tenants: {}, when: { path: /a } }] }
  none: { bind: ":444", protocol: https, tls: {} }
