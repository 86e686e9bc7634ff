pools:
  search: { check: { http: /, host: "{host}", body: "~green|yellow" }, backends: ["10.0.1.1:9200"] }
  redis: { check: { tcp: true, send: 'PING\r\n', receive: PONG }, backends: ["10.0.1.1:6379"] }
