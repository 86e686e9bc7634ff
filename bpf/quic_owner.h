/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Step 3 for QUIC: a packet goes to the node that its connection ID names, whatever its addresses
 * and ports are. The first packets of a connection have an ID that the client chose, so their row
 * selects the node.
 */
#pragma once

#include "flow_owner.h"
#include "quic.h"
#include "tunnel_tx.h"

struct quic_settings {
	struct quic_key key;
	__u64 longest;	/* longest IP packet that fits into the tunnel to every peer; 0 means no limit */
};

MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct quic_settings, 1, 0) quic_settings SEC(".maps");

/* Maps the node number in a connection ID to a peer. The value is 0 if several members have this number. */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u32, __u32, 2 * PEERS, 0) quic_nodes SEC(".maps");

/*
 * A cache of quic_nodes, indexed by the low bits of the node number. Each entry is number << 32 | peer, or 0. It saves
 * the hash map lookup, except for peers whose low bits collide.
 */
#define QUIC_COPIES 4096
MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, __u64, QUIC_COPIES, BPF_F_MMAPABLE) quic_copies SEC(".maps");

/* The flags of a datagram are SERVED_* and these. */
#define DATAGRAM_NO_PORTS 0x100	/* its row depends on addresses only */
#define DATAGRAM_IP_SIZE 16	/* ip_size of struct packet begins at this bit */

#define NO_MEMBER ~0U

INLINE __u32 peer_of_number(__u32 number);
__attribute__((noinline)) __u64 hash_of_datagram(struct xdp_md *ctx, __u32 l3, __u32 l4, __u32 flags);
INLINE __u32 owner_of_new(__u64 hash, __u32 flags);

/*
 * The verifier checks this function separately. As a branch of from_client, it doubled the work
 * of the verifier of Linux 6.1. The arguments are fields of struct packet.
 */
__attribute__((noinline)) int steer_by_id(struct xdp_md *ctx, __u32 l3, __u32 l4, __u32 length, __u32 flags)
{
	__u32 zero = 0, number, peer = NO_MEMBER, reason = REASON_QUIC_SENT;
	const struct quic_settings *quic = bpf_map_lookup_elem(&quic_settings, &zero);
	struct node *node = this_node();
	struct owners to = {};
	const __u8 *head, *id;
	struct packet p;
	__u64 hash;

	if (!quic || !node)
		return XDP_DROP;	/* unreachable */
	head = header_at(ctx, l4 + sizeof(struct udphdr), QUIC_HEAD);
	if (!head)
		return pass_or_drop(REASON_SHORT);
	/* too_big and to_owner read no other fields, except for macs. */
	p.kind = KIND_DATAGRAM;
	p.l3 = p.ip = (__u16)l3;
	p.length = length;
	p.ip_size = flags >> DATAGRAM_IP_SIZE;
	/*
	 * The limit also applies to this node's own connections. Otherwise path MTU probes would find a size that fails
	 * once the router selects another node.
	 */
	if (unlikely(quic->longest && p.length > quic->longest))
		return too_big(ctx, &p, ip_version(&p), p.length, quic->longest);
	id = quic_id(head);
	if (likely(id)) {
		number = quic_target(&quic->key, id) >> 16;
		if (number == quic->key.node)
			return pass_or_drop(REASON_QUIC_LOCAL);
		peer = peer_of_number(number);
	}
	/*
	 * If the ID names no member, a worker here would reset the connection. But while rows converge, that node may be
	 * alive.
	 */
	if (unlikely(peer == NO_MEMBER && !(head[0] & QUIC_LONG)))
		return pass_or_drop(is_converging(node, 0) ? REASON_CONVERGING : REASON_QUIC_UNKNOWN);
	if (likely(peer && peer != NO_MEMBER)) {
		to.first = peer;
		hash = id[1] << 8 | id[2];	/* random bytes, for the source port of the tunnel */
	} else {
		hash = hash_of_datagram(ctx, l3, l4, flags);
		to.first = owner_of_new(hash, flags);
		reason = REASON_SENT;
	}
	if (to.first == SELF)
		return pass_or_drop(flags & SERVED_LOCAL_ONLY ? REASON_LOCAL_ONLY : REASON_LOCAL);
	if (!to.first)
		return pass_or_drop(node->flags & NODE_SERVES ? REASON_ALONE : REASON_NO_OWNER);
	p.macs = header_at(ctx, 0, sizeof(*p.macs));
	return p.macs ? to_owner(ctx, node, &p, hash, &to, reason, 0) : XDP_DROP;
}

/* Returns the value in quic_nodes, or NO_MEMBER. */
INLINE __u32 peer_of_number(__u32 number)
{
	__u32 place = number & (QUIC_COPIES - 1);
	const volatile __u64 *copy = bpf_map_lookup_elem(&quic_copies, &place);
	__u64 entry = copy ? *copy : 0;
	const __u32 *peer;

	if (likely(entry && entry >> 32 == number))
		return entry;
	peer = bpf_map_lookup_elem(&quic_nodes, &number);
	return peer ? *peer : NO_MEMBER;
}

/* Returns the flow hash. It reads the headers again, because few packets need it. */
__attribute__((noinline)) __u64 hash_of_datagram(struct xdp_md *ctx, __u32 l3, __u32 l4, __u32 flags)
{
	struct ipv6hdr *ip6 = header_at(ctx, l3, sizeof(*ip6));
	const struct udphdr *udp = header_at(ctx, l4, sizeof(*udp));
	const struct iphdr *ip = (void *)ip6;
	const struct node *node = this_node();
	struct address src, dst;

	if (!ip6 || !udp || !node)
		return 0;	/* unreachable: with QUIC_HEAD, an IPv4 packet has that size as well */
	if (flags >> DATAGRAM_IP_SIZE == sizeof(*ip)) {
		src = mapped(ip->saddr);
		dst = mapped(ip->daddr);
	} else {
		src = address_of(&ip6->saddr);
		dst = address_of(&ip6->daddr);
	}
	if (flags & DATAGRAM_NO_PORTS)
		return flow_hash(node, &src, &dst, 0, 0, IPPROTO_UDP);
	return flow_hash(node, &src, &dst, udp->source, udp->dest, IPPROTO_UDP);
}

/* Returns the peer that accepts a new connection, or 0. flags holds SERVED_* bits. */
INLINE __u32 owner_of_new(__u64 hash, __u32 flags)
{
	__u32 row = row_of(hash);
	const __u64 *owners = bpf_map_lookup_elem(&rows, &row);

	if (!owners)
		return 0;
	if (unlikely(flags & SERVED_WITHDRAWN) && *owners >> 48)
		return *owners >> 48;
	return flags & SERVED_LOCAL_ONLY ? SELF : *owners & 0xffff;
}

/* Steers a datagram to a port with SERVED_QUIC. */
INLINE int to_quic_owner(struct xdp_md *ctx, const struct packet *p, __u32 flags)
{
	if (unlikely(p->part))
		return pass_or_drop(REASON_FRAGMENT);	/* forbidden by RFC 9000, section 14 */
	flags |= (p->vip->flags & VIP_FRAGMENTS) * DATAGRAM_NO_PORTS | p->ip_size << DATAGRAM_IP_SIZE;
	return steer_by_id(ctx, p->l3, p->l4, p->length, flags);
}
