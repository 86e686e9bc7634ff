/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The flow table of NAT services. nat.c writes it, and sweeps remove expired entries
 * (nat_sweep.h). The XDP program reads it as it reads the sockets of proxied connections: to
 * find out whether this node or a previous owner of the row has a flow.
 */
#pragma once

#include "service.h"

/* The addresses and ports of the packets of one direction, as they arrive. */
struct nat_tuple {
	struct address src, dst;
	__be16 sport, dport;
	__u8 protocol;
	__u8 reply;		/* 0 for client to VIP, 1 for backend to node */
	__be16 query;		/* ID of a DNS query, or 0 */
};
_Static_assert(sizeof(struct nat_tuple) == 40, "struct nat_tuple");

INLINE struct nat_tuple reversed(const struct nat_tuple *t)
{
	return (struct nat_tuple){ t->dst, t->src, t->dport, t->sport, t->protocol, 0, 0 };
}

/*
 * A flow has an entry for each direction. The client-side entry holds the state. The reply entry reserves the source
 * port, both until it expires and for as long as the client-side entry refers to it. The two directions may run on two
 * CPUs at once, so each flag has its own byte.
 *
 * A DNS query has only a reply entry, which holds the state. Its source port has a reservation without a client, shared
 * by all queries on that port.
 */
struct nat_entry {
	struct nat_tuple other;	/* key of the other direction */
	__u64 expires;		/* monotonic ns */
	__u32 ifindex;		/* interface on which the client's last packet arrived */
	__u16 backend, life;	/* the backend's number and life counter */
	__u32 syn_ack;		/* sequence number of the backend's SYN-ACK */
#define yields_at syn_ack	/* for UDP: when a new flow may take its port (monotonic seconds), or 0 */
	__u32 acknowledged;	/* last acknowledgement number of the backend, or the one that the SYN awaits */
	__u8 answered;		/* the backend sent a packet */
	__u8 established;	/* the client acknowledged the SYN-ACK; a UDP flow has become a session */
	__u8 client_fin, backend_fin, client_reset, backend_reset;
	__u8 syn_repeated;	/* after the client reset an old connection of the backend */
	__u8 exact_reset;	/* the client's RST had the one sequence number that the backend accepts */
	__u64 opened;		/* monotonic ns */
	__u32 port_state;	/* enum port_state in nat_ports.h */
	/*
	 * The acknowledgement numbers that the FINs await. Before those, client_end follows the client's stream from its SYN
	 * on, and backend_end serves the previous SYN-ACK.
	 */
	__u32 client_end, backend_end;
	__u8 client_fin_acked, backend_fin_acked;
	__u8 accepted;		/* a SYN-ACK has acknowledged this client's SYN */
	__u8 fin_in_order;	/* the client's FIN continued its stream */
};
_Static_assert(sizeof(struct nat_entry) == 96, "struct nat_entry");

struct nat_flows {
	uint_field(type, BPF_MAP_TYPE_HASH);
	uint_field(key_size, sizeof(struct nat_tuple));
	uint_field(value_size, sizeof(struct nat_entry));
	uint_field(max_entries, 1);	/* user space sets the size */
	uint_field(map_flags, BPF_F_NO_PREALLOC);
};

/*
 * Holds the table while the node has a NAT service. An upgrade to another layout of the maps
 * shares the table instead of copying it, so a change of the structs above needs a new name here.
 */
struct {
	uint_field(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);
	uint_field(max_entries, 1);
	uint_field(key_size, sizeof(__u32));
	uint_field(value_size, sizeof(__u32));
	struct nat_flows *values[];
} nat_entries SEC(".maps");

/* The port of each backend of a NAT service, in host byte order. 0 keeps the port that the client used. */
MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, __u16, BACKENDS, 0) backend_ports SEC(".maps");

INLINE void *this_nat_table(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&nat_entries, &zero);
}

INLINE struct nat_entry *unexpired_flow(void *table, const struct nat_tuple *key)
{
	struct nat_entry *flow = bpf_map_lookup_elem(table, key);

	return flow && flow->expires > bpf_ktime_get_coarse_ns() ? flow : NULL;
}

/* Returns the flow, or NULL if its backend is down or removed. */
INLINE struct nat_entry *with_backend(struct nat_entry *flow)
{
	const struct backend *b = flow ? backend_of(flow->backend) : NULL;

	return b && b->life == flow->life && b->flags & BACKEND_KEEPS ? flow : NULL;
}

/* Returns the entry of a client's flow, unless it has ended. */
INLINE struct nat_entry *live_flow(void *table, const struct nat_tuple *key)
{
	return with_backend(unexpired_flow(table, key));
}

INLINE int is_closed(const struct nat_entry *flow)
{
	return flow->client_reset | flow->backend_reset | (flow->client_fin & flow->backend_fin);
}
