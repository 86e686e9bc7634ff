pools:
  none: { balance: maglev, hash: { header: x-user, regex: "a" }, backends: ["10.0.1.1:80"] }
  two: { balance: maglev, hash: { cookie: user, regex: "(a)|(b)" }, backends: ["10.0.1.1:80"] }
  open: { balance: maglev, hash: { header: x-user, regex: "(" }, backends: ["10.0.1.1:80"] }
  client: { balance: maglev, hash: { key: "{client}", regex: "(a)" }, backends: ["10.0.1.1:80"] }
