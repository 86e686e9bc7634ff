trace: { to: "http://otel:4318", ca: /etc/lbd/ca.pem }
