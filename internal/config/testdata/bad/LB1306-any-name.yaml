pools:
  public: { tls: { server_name: "*" }, backends: ["10.0.0.1:443"] }
  blind: { tls: { ca: ca.pem, server_name: "*", insecure: true }, backends: ["10.0.0.1:443"] }
  valid: { tls: { ca: ca.pem, server_name: "*" }, discover: { srv: app.internal }, backends: ["unix:/run/app.sock"] }
  pattern: { tls: { ca: ca.pem, server_name: "*.internal" }, backends: ["10.0.0.1:443"] }
