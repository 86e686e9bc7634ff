/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Fragments to a VIP are dropped, unless its listeners or services have "fragments: hash"
 * (VIP_FRAGMENTS). Then the rows of the VIP depend on addresses only, so that all fragments of
 * a packet have the same owner.
 *
 * If a row has previous owners, the first fragment selects one, because only it has the
 * ports, and the other fragments follow it. Fragments that arrive earlier are lost, and
 * TCP retransmits the segment.
 */
#pragma once

#include "parse.h"

#define PARTS 4096	/* fragmented packets that are tracked, across all CPUs */

/* The owner of each fragmented packet. It is SELF or 0, or a backend number for a service. */
MAP_DEFINITION(BPF_MAP_TYPE_LRU_HASH, __u64, __u32, PARTS, 0) parts SEC(".maps");

/* Identifies a packet by the fields that all its fragments have. Never 0. */
__attribute__((noinline)) __u64 part_of(struct address *src, struct address *dst, __u32 id,
					__u32 protocol)
{
	struct node *node = this_node();

	if (!src || !dst || !node)
		return 1;
	return flow_hash(node, src, dst, id >> 16, id, protocol) | 1;
}

/*
 * Parses a fragment addressed to a VIP. Later fragments have no ports, so they are given a destination port that the
 * VIP serves, in order to be accepted. That port does not affect the row.
 */
INLINE int read_part(struct cursor *c, struct packet *p)
{
	int why = REASON_FRAGMENT;

	if (p->protocol != IPPROTO_TCP && p->protocol != IPPROTO_UDP)
		return p->vip->flags & VIP_FRAGMENTS ? REASON_ICMP : REASON_FRAGMENT;
	if (!(p->vip->flags & VIP_FRAGMENTS))
		return REASON_FRAGMENT;
	p->part = part_of(&p->src, &p->dst, p->id, p->protocol);
	if (!p->offset) {
		why = p->protocol == IPPROTO_TCP ? read_tcp(c, p) : read_udp(c, p);
		if (offset_of(p, c->at) - p->ip > p->length)
			return REASON_SHORT;	/* the ports were padding */
		return why == STEER && p->kind == KIND_SYN ? REASON_FRAGMENT : why;	/* no SYN needs fragments */
	}
	if (p->protocol == IPPROTO_TCP && p->offset == 1)
		return REASON_FRAGMENT;	/* it could overwrite the TCP flags (RFC 1858, section 3) */
	p->kind = p->protocol == IPPROTO_TCP ? KIND_SEGMENT : KIND_DATAGRAM;
	p->sport = 0;
	p->dport = p->protocol == IPPROTO_TCP ? p->vip->any_tcp : p->vip->any_udp;
	return STEER;
}

INLINE void remember_part(__u64 part, __u32 who)
{
	bpf_map_update_elem(&parts, &part, &who, BPF_ANY);
}

/* Records for later fragments whether this node has the connection. */
INLINE void record_part_owner(const struct packet *p, int found)
{
	if (unlikely(p->part))
		remember_part(p->part, found ? SELF : 0);
}

INLINE __u32 owner_of_part(__u64 part)
{
	__u32 *who = bpf_map_lookup_elem(&parts, &part);

	return who ? *who : 0;
}
