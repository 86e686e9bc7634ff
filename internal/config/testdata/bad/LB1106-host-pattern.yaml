routes:
  - { match: { host: ["*.shop.*", "shop*", "^www[.]", "~*^www"] }, respond: {} }
  - { match: { host: ["~^(www|Shop)[.]", "~example:8443$", "~^(?!www)"] }, respond: {} }
  - { match: { sni: "a.example:443" }, respond: {} }
