cluster: { bind: "0.0.0.0:7946", key_file: /etc/lbd/cluster.key }
