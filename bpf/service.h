/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * L4 services: packets go to backends that reply to the client directly.
 *
 * The flow hash selects a place in the Maglev ring of the service, and the place names the
 * backend. If the backend of a place changes, the place names the current and the previous
 * backend for a while: new connections go to the current one and are recorded, segments of
 * unrecorded connections go to the previous one, unless it is down. User space ends this
 * state. Other places need no lookup. The packets of a connection may move to another node, so
 * the nodes exchange their records (l4/service_records.go).
 */
#pragma once

#include "encap.h"
#include "fragment.h"
#include "icmp.h"
#include "protect.h"

#define SERVICES 512		/* number 0: none */
#define BACKENDS 16384		/* of all services; number 0: none */
#define FLOWS 131072		/* recorded connections, on all CPUs */

enum forward {
	FORWARD_IPIP = 1,	/* IP in IP, both versions */
	FORWARD_GUE = 2,	/* with UDP between, so that the network can spread flows */
	FORWARD_L2 = 3,		/* unchanged, to the MAC address of the backend */
	FORWARD_NAT = 4,	/* with other addresses and ports, by nat.c */
};

#define SERVICE_BY_CLIENT 1	/* all flows of a client go to one backend */

struct service {
	__u8 forward;
	__u8 flags;		/* SERVICE_* */
	__u16 unused;
};
_Static_assert(sizeof(struct service) == 4, "struct service");

#define BACKEND_BOUNCE 1	/* as PEER_BOUNCE */
#define BACKEND_BY_KERNEL 2	/* as PEER_BY_KERNEL */
#define BACKEND_HERE 4		/* on this node */
#define BACKEND_KEEPS 8		/* up or unchecked: keeps its connections */
#define BACKEND_TAGGED 0x80	/* as PEER_TAGGED */

/* A backend of a service and the path to it. */
struct backend {
	struct address address;
	struct address source;	/* source address of tunnel packets */
	__u64 valid_until;	/* of the path (monotonic ns) */
	__u32 ifindex;
	__u16 mtu;		/* of the path: longest outer IP packet */
	__u16 flags;		/* BACKEND_* */
	struct macs macs;
	__u16 service;		/* number of its service */
	__u16 life;		/* incremented when the number is reused */
};
_Static_assert(sizeof(struct backend) == 64, "struct backend");

/* Traffic to a backend. */
struct traffic {
	__u64 packets, bytes;	/* IP, before encapsulation */
	__u64 connections;	/* SYNs */
};
_Static_assert(sizeof(struct traffic) == 24, "struct traffic");

#define RECORD_BACKEND (BACKENDS - 1)
#define RECORD_ESTABLISHED 0x4000	/* a segment has followed the SYN */
#define RECORD_CLOSED 0x8000		/* the client has sent FIN or RST */

/* Recorded connections by connection_hash: number of the backend | RECORD_* | life << 16. */
MAP_DEFINITION(BPF_MAP_TYPE_LRU_HASH, __u64, __u32, FLOWS, BPF_F_NO_COMMON_LRU) flows SEC(".maps");
/* Copies of the open ones, which later connections must not evict while they are idle. If it is full, they have no copy. */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u64, __u32, FLOWS, BPF_F_NO_PREALLOC) open_flows SEC(".maps");
/* The open connections that other nodes have recorded. */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u64, __u32, FLOWS, BPF_F_NO_PREALLOC) peer_flows SEC(".maps");
MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct service, SERVICES, 0) services SEC(".maps");
MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct backend, BACKENDS, BPF_F_MMAPABLE) backends SEC(".maps");
MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct traffic, BACKENDS, 0) traffic SEC(".maps");

/* Current backend | previous backend << 16, or 0. */
struct ring {
	uint_field(type, BPF_MAP_TYPE_ARRAY);
	type_field(key, __u32);
	type_field(value, __u64);
	uint_field(max_entries, ROWS);
	uint_field(map_flags, BPF_F_MMAPABLE);
};

/* The ring of each service. */
struct {
	uint_field(type, BPF_MAP_TYPE_ARRAY_OF_MAPS);
	uint_field(max_entries, SERVICES);
	uint_field(key_size, sizeof(__u32));
	uint_field(value_size, sizeof(__u32));
	struct ring *values[];
} rings SEC(".maps");

/* Identifies a connection. The upper half selects its place, so the key of a record names that too. */
INLINE __u64 connection_hash(struct node *node, const struct service *s, const struct flow *f)
{
	struct address none = {};

	if (s->flags & SERVICE_BY_CLIENT)
		return flow_hash(node, &f->src, &none, 0, 0, 0) >> 32 << 32 | (__u32)f->hash;
	return f->hash;
}

INLINE __u64 *place_of(__u32 service, __u64 hash)
{
	__u32 place = row_of(hash);
	void *ring = bpf_map_lookup_elem(&rings, &service);

	return ring ? bpf_map_lookup_elem(ring, &place) : NULL;
}

INLINE struct backend *backend_of(__u32 number)
{
	return bpf_map_lookup_elem(&backends, &number);
}

#define OPENS 1	/* the progress of a SYN */

/* Returns OPENS, or the flag that a packet adds to the record of its connection. at: the offset of its TCP header. */
INLINE __u32 progress_of(struct xdp_md *ctx, __u32 kind, __u64 at)
{
	struct tcphdr *tcp;

	if (kind != KIND_SEGMENT)
		return kind == KIND_SYN ? OPENS : 0;
	tcp = header_at(ctx, at, sizeof(*tcp));
	return tcp && ((__u8 *)tcp)[13] & (FIN | RST) ? RECORD_CLOSED : RECORD_ESTABLISHED;
}

INLINE void write_record(__u64 *hash, __u32 record)
{
	bpf_map_update_elem(&flows, hash, &record, BPF_ANY);
	if ((record & (RECORD_ESTABLISHED | RECORD_CLOSED)) == RECORD_ESTABLISHED)
		bpf_map_update_elem(&open_flows, hash, &record, BPF_ANY);
	else
		bpf_map_delete_elem(&open_flows, hash);
}

/*
 * Returns the record of a connection, or 0. The node adopts that of a peer, which may fail or forget it.
 * It also replaces a closed record with another backend, whose addresses and ports the client has reused.
 */
INLINE __u32 record_of(__u64 *hash, __u32 progress)
{
	__u32 *own = bpf_map_lookup_elem(&flows, hash) ?: bpf_map_lookup_elem(&open_flows, hash), *theirs = NULL;
	__u32 value = own ? *own : 0;

	if (!own || value & RECORD_CLOSED)
		theirs = bpf_map_lookup_elem(&peer_flows, hash);
	if (theirs && (*theirs ^ value) & RECORD_BACKEND) {
		value = *theirs | progress;
		write_record(hash, value);
	} else if (own && progress & ~value) {
		write_record(hash, value | progress);
	}
	return value;
}

/* The backend of a connection whose place has two. A second call for the same packet changes nothing. */
__attribute__((noinline)) __u32 backend_of_flow(__u64 hash, __u32 place, __u32 service, __u32 progress)
{
	__u32 current = place & 0xffff, previous = place >> 16, record;
	struct backend *b;

	if (progress == OPENS) {
		b = backend_of(current);
		write_record(&hash, current | (b ? b->life << 16 : 0));
		return current;
	}
	record = record_of(&hash, progress);
	if (record) {
		b = backend_of(record & RECORD_BACKEND);
		if (b && b->life == record >> 16 && b->service == service && b->flags & BACKEND_KEEPS)
			return record & RECORD_BACKEND;
	}
	b = backend_of(previous);
	return b && b->flags & BACKEND_KEEPS ? previous : current;
}

/* Fragments follow the first one, which has the ports. */
INLINE __u32 backend_of_segment(struct xdp_md *ctx, const struct flow *f, __u64 hash, __u32 place)
{
	__u32 number;

	if (f->later)
		return owner_of_part(f->part);
	number = backend_of_flow(hash, place, f->service, progress_of(ctx, f->kind, f->tcp));
	if (f->part)
		remember_part(f->part, number);
	return number;
}

/*
 * Later fragments have no port, so they use the ring of any UDP service at their address. Those services
 * have one pool, but the probes of one port may fail. Fragments that overtake the first one keep that choice.
 */
INLINE __u32 backend_of_fragment(const struct flow *f, __u32 number)
{
	if (f->later)
		return owner_of_part(f->part) ?: number;
	remember_part(f->part, number);
	return number;
}

INLINE void count_traffic(__u32 number, __u32 length, __u32 kind)
{
	struct traffic *t = bpf_map_lookup_elem(&traffic, &number);

	if (!t)
		return;
	t->packets++;
	t->bytes += length;
	if (kind == KIND_SYN)
		t->connections++;
}

/* Bytes that a tunnel adds. outer4: the backend has an IPv4 address. */
INLINE __u32 tunnel_size(int outer4, __u32 forward)
{
	__u32 size = outer4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr);

	if (forward == FORWARD_L2)
		return 0;
	return forward == FORWARD_GUE ? size + sizeof(struct udphdr) + sizeof(struct gue) : size;
}

INLINE __u32 overhead(const struct backend *b, __u32 forward)
{
	return tunnel_size(is_ipv4(&b->address), forward);
}

INLINE void write_outer6(struct ipv6hdr *ip6, const struct backend *b, __u8 protocol, __u16 payload, __u32 label)
{
	const __u64 *source = (const void *)&b->source, *address = (const void *)&b->address;
	__u64 *to = (void *)&ip6->saddr;

	*(__be32 *)ip6 = be32(0x60000000) | (be32(label) & be32(0xfffff));
	ip6->payload_len = be16(payload);
	ip6->nexthdr = protocol;
	ip6->hop_limit = OUTER_TTL;
	to[0] = source[0];
	to[1] = source[1];
	to[2] = address[0];
	to[3] = address[1];
}

/* Writes the tunnel_size bytes before an IP packet of that version and length. */
INLINE void write_tunnel(void *at, const struct backend *b, int outer4, __u32 forward, int version,
			 __u32 length, __u32 hash)
{
	__u8 protocol = version == 4 ? IPPROTO_IPIP : IPPROTO_IPV6;

	if (forward == FORWARD_GUE) {
		struct udphdr *udp = at + tunnel_size(outer4, FORWARD_IPIP);

		length += sizeof(*udp) + sizeof(struct gue);
		*udp = (struct udphdr){
			.source = be16(SOURCE_PORTS | (hash & ~SOURCE_PORTS & 0xffff)),
			.dest = TUNNEL_PORT,
			.len = be16(length),
		};
		*(struct gue *)(udp + 1) = (struct gue){ .protocol = protocol };
		protocol = IPPROTO_UDP;
	}
	if (outer4)
		write_outer_ip(at, b->source.word[3], b->address.word[3], protocol, length + sizeof(struct iphdr));
	else
		write_outer6(at, b, protocol, length, hash);
}

/* Looks up the path in the kernel, or lets the kernel resolve the neighbour. */
INLINE int to_backend_by_kernel(struct xdp_md *ctx, struct ethhdr *eth, const struct backend *b,
				__u32 length, __u32 number)
{
	struct scratch *scratch = this_scratch();
	struct bpf_fib_lookup *route;

	if (b->flags & (BACKEND_BY_KERNEL | BACKEND_TAGGED) || !scratch)
		return leave_to_kernel(eth, number);
	route = &scratch->route;
	*route = (struct bpf_fib_lookup){
		.family = is_ipv4(&b->address) ? AF_INET : AF_INET6,
		.tot_len = length,
		.ifindex = ctx->ingress_ifindex,
	};
	if (route->family == AF_INET) {
		route->ipv4_src = b->source.word[3];
		route->ipv4_dst = b->address.word[3];
	} else {
		__builtin_memcpy(route->ipv6_src, &b->source, sizeof(b->source));
		__builtin_memcpy(route->ipv6_dst, &b->address, sizeof(b->address));
	}
	switch (bpf_fib_lookup(ctx, route, sizeof(*route), 0)) {
	case BPF_FIB_LKUP_RET_SUCCESS:
		__builtin_memcpy(eth->h_dest, route->dmac, sizeof(eth->h_dest));
		__builtin_memcpy(eth->h_source, route->smac, sizeof(eth->h_source));
		return result_of(bpf_redirect(route->ifindex, 0), REASON_SERVED);
	case BPF_FIB_LKUP_RET_BLACKHOLE:
	case BPF_FIB_LKUP_RET_UNREACHABLE:
	case BPF_FIB_LKUP_RET_PROHIBIT:
		return pass_or_drop(REASON_NO_NEIGHBOUR);
	}
	return leave_to_kernel(eth, number);
}

/* Sends the frame over the path that user space resolved. */
INLINE int send_on_path(struct xdp_md *ctx, struct ethhdr *eth, const struct backend *b)
{
	*(struct macs *)eth = b->macs;
	if (unlikely(b->flags & BACKEND_TAGGED))
		return send_tagged(ctx, b->ifindex, REASON_SERVED);
	if (b->flags & BACKEND_BOUNCE && b->ifindex == ctx->ingress_ifindex)
		return result_of(XDP_TX, REASON_SERVED);
	return result_of(bpf_redirect(b->ifindex, 0), REASON_SERVED);
}

INLINE int to_backend(struct xdp_md *ctx, const struct macs *arrived, const struct backend *b,
		      __be16 type, __u32 length, __u32 number)
{
	const struct clock *clock = this_clock();
	struct cursor c = frame_of(ctx);
	struct ethhdr *eth = take(&c, sizeof(*eth));

	if (!eth)
		return pass_or_drop(REASON_HEADROOM);
	eth->h_proto = type;
	if (unlikely(!clock || clock->now >= b->valid_until)) {
		*(struct macs *)eth = *arrived;
		return to_backend_by_kernel(ctx, eth, b, length, number);
	}
	return send_on_path(ctx, eth, b);
}

/* Sends the packet to the backend, in a tunnel or unchanged. */
INLINE int forward_to(struct xdp_md *ctx, const struct flow *f, const struct backend *b,
		      __u32 number, __u32 forward)
{
	const int v4 = is_ipv4(&b->address);
	__be16 type = f->version == 4 ? be16(ETH_P_IP) : be16(ETH_P_IPV6);
	__u32 size = overhead(b, forward), length = f->length + size;
	__u64 l3 = f->l3 & 0x1f;
	struct cursor c = frame_of(ctx);
	struct macs arrived, *macs;
	void *ip;

	macs = take(&c, sizeof(*macs));
	c = frame_of(ctx);
	skip(&c, l3, 0x1f);
	ip = take(&c, f->version == 4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr));
	if (!macs || !ip || !is_whole(ctx, f->l3 + f->length))
		return pass_or_drop(REASON_SHORT);
	if (!(f->version == 4 ? age4(ip) : age6(ip)))
		return pass_or_drop(REASON_HOP_LIMIT);
	arrived = *macs;
	if ((size || l3 != sizeof(struct ethhdr)) &&
	    bpf_xdp_adjust_head(ctx, (int)l3 - (int)(sizeof(struct ethhdr) + size)))
		return pass_or_drop(REASON_HEADROOM);
	if (forward == FORWARD_L2)
		return to_backend(ctx, &arrived, b, type, length, number);

	/* The longer tunnel: behind the shorter one, the bytes belong to the IP header of the packet. */
	ip = header_at(ctx, sizeof(struct ethhdr), v4 ? tunnel_size(1, FORWARD_GUE) : tunnel_size(0, FORWARD_GUE));
	if (!ip)
		return pass_or_drop(REASON_HEADROOM);
	write_tunnel(ip, b, v4, forward, f->version, f->length, f->hash);
	return to_backend(ctx, &arrived, b, v4 ? be16(ETH_P_IP) : be16(ETH_P_IPV6), length, number);
}

/* Handles a packet to a service. The verifier checks this function separately. */
__attribute__((noinline)) int serve(struct xdp_md *ctx, struct flow *f)
{
	struct node *node = this_node();
	struct service *s;
	struct backend *b;
	__u32 number, service;
	__u64 *place, hash;

	if (!f || !node)
		return XDP_DROP;
	service = f->service; /* kernels before 6.2 accept no key inside an argument */
	s = bpf_map_lookup_elem(&services, &service);
	if (!s)
		return pass_or_drop(REASON_NO_BACKEND);
	hash = connection_hash(node, s, f);
	place = place_of(service, hash);
	if (!place || !*place)
		return pass_or_drop(REASON_NO_BACKEND);
	number = *place & 0xffff;
	if (unlikely(*place >> 16) && f->protocol == IPPROTO_TCP)
		number = backend_of_segment(ctx, f, hash, *place);
	else if (unlikely(f->part) && f->protocol == IPPROTO_UDP)
		number = backend_of_fragment(f, number);
	b = backend_of(number);
	if (!b || !number)
		return pass_or_drop(REASON_NO_BACKEND);
	if (unlikely(f->length + overhead(b, s->forward) > b->mtu))
		return send_too_big(ctx, f, b->mtu - overhead(b, s->forward));
	count_traffic(number, f->length, f->kind);
	if (unlikely(b->flags & BACKEND_HERE))
		return pass_or_drop(REASON_SERVED_HERE);
	return forward_to(ctx, f, b, number, s->forward);
}
