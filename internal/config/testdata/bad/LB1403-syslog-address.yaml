log: { access: "udp://logs.example:syslog" }
