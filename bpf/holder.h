/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Step 3 for pinned flows. A row has room for only two previous owners, but a connection may outlive any number of
 * them. So the node that holds the connection publishes it as a pinned flow (l4/holders.go). Only packets in marked
 * rows pay for the extra lookup.
 */
#pragma once

#include "nat_owner.h"

#define PUBLISHED_FLOWS 131072	/* limit for the whole cluster */
#define ROW_PUBLISHED 0xf0000000ULL	/* four bits of a row that peer numbers never use */

/*
 * Returns which of the four bits a pinned flow sets. Three out of four other flows in the row map to a different bit,
 * and skip the lookup.
 */
INLINE __u64 published_bit(__u64 hash)
{
	return 1ULL << (28 + (hash >> 62));
}

/*
 * Maps a flow's key to its holders, which are two peer numbers of 16 bits each. There is a second holder if the client
 * has reused its port. The map is large enough for both old and new entries during a change.
 */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u64, __u32, 2 * PUBLISHED_FLOWS, BPF_F_NO_PREALLOC) holders SEC(".maps");

/* Returns the entry of `holders`, or 0. The key of a flow is the hash that selects its row. */
INLINE __u32 holders_of(__u64 key)
{
	const __u32 *found = bpf_map_lookup_elem(&holders, &key);

	return found ? *found : 0;
}

/*
 * Like holders_of, for a VIP with VIP_FRAGMENTS. The row hash of such a VIP ignores the ports, so the lower half of
 * the key comes from a second hash that includes them. Later fragments follow the first one.
 */
__attribute__((noinline)) __u32 holders_by_ports(struct address *src, struct address *dst, __u64 hash,
						 __u64 transport, __u64 part)
{
	const __be16 sport = transport, dport = transport >> 16;
	const __u64 record = HOLDERS_KEY(part);
	const struct node *node = this_node();
	__u32 found;

	if (!src || !dst || !node)
		return 0;	/* unreachable */
	if (part && !sport)
		return owner_of_part(record);
	found = holders_of(hash >> 32 << 32 | (__u32)flow_hash(node, src, dst, sport, dport, transport >> 32));
	if (part)
		remember_part(record, found);
	return found;
}

/*
 * Appends a peer to a list of 16-bit hops. Does nothing if the peer is 0 or already listed, or if the list has three
 * hops.
 */
INLINE __u64 add_hop(__u64 hops, __u64 peer)
{
	if (peer == (hops & 0xffff) || peer == (hops >> 16 & 0xffff) || hops >> 32)
		return hops;
	return hops | peer << (hops >> 16 ? 32 : hops ? 16 : 0);
}

/*
 * Puts the holders in front of the row's hops. The row's hops stay in the list, because the pinned flow may have ended
 * and a new flow may be using its ports. For a datagram, the last hop remains last, because that is the node that opens
 * new flows.
 */
__attribute__((noinline)) __u64 holders_first(__u64 hops, __u32 found, __u32 kind)
{
	__u64 first = hops & 0xffff, second = hops >> 16 & 0xffff, third = hops >> 32 & 0xffff, to;

	if (kind != KIND_DATAGRAM)
		return add_hop(add_hop(add_hop(found, first), second), third);
	to = add_hop(unless_down(found & 0xffff), unless_down(found >> 16));
	if (!to)
		return hops;
	if (second)
		to = add_hop(to, first == third ? second : first) & ~0U;
	first = third ?: second ?: first;
	if (first == (to >> 16 ?: to))
		return to;
	return to | first << (to >> 16 ? 32 : 16);
}

/* Returns the hops for a packet whose published_bit is set in its row. A SYN never belongs to a pinned flow. */
INLINE __u64 with_holders(struct packet *p, __u64 hash, __u64 hops)
{
	__u64 transport = p->sport | (__u64)p->dport << 16 | (__u64)p->protocol << 32;
	__u32 found;

	if (p->kind == KIND_SYN)
		return hops;
	found = unlikely(p->vip->flags & VIP_FRAGMENTS) ? holders_by_ports(&p->src, &p->dst, hash, transport, p->part) :
							  holders_of(hash);
	return found ? holders_first(hops, found, p->kind) : hops;
}
