node: { address: 127.0.0.1 }
cluster:
  bind: "127.0.0.1:7946"
  store: { url: ["https://10.0.0.5:2379", "10.0.0.6:2379", "http://10.0.0.7:2379"], cert: /etc/lbd/etcd.pem }
