acme: { dns: { exec: /sbin/reboot, rfc2136: { server: "10.0.0.53:53", key: lbd } } }
