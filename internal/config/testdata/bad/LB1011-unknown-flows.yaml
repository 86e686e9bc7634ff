protect: { unknown_flows_per_second: 100000001 }
