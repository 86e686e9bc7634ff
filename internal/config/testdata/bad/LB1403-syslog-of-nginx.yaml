log: { access: "syslog:server=10.0.0.1" }
