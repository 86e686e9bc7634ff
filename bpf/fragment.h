/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Only the first fragment of a packet has ports. Each node that sees it remembers them, and steers
 * the later fragments as packets of that flow. A fragment that arrives without its first one is
 * dropped. With "fragments: hash" (VIP_FRAGMENTS), the rows of the VIP depend on addresses only
 * instead, so that the fragments may arrive at different nodes.
 *
 * If a row has previous owners, the first fragment selects one, because only it has the
 * ports, and the other fragments follow it. Fragments that arrive earlier are lost, and
 * TCP retransmits the segment.
 */
#pragma once

#include "parse.h"

#define PARTS 4096	/* fragmented packets that are tracked, across all CPUs */

/*
 * What the first fragment of each packet has decided. The result of part_of is the key of its owner, which is SELF or 0,
 * or a backend number for a service. The other keys are derived from it.
 */
MAP_DEFINITION(BPF_MAP_TYPE_LRU_HASH, __u64, __u32, PARTS, 0) parts SEC(".maps");

#define HOLDERS_KEY(part) ((part) ^ 1)	/* holder.h */
#define PORTS_KEY(part) ((part) ^ 2)
#define DETOUR_KEY(part) ((part) ^ 3)	/* split.h */

/* Identifies a packet by the fields that all its fragments have. Never 0. */
__attribute__((noinline)) __u64 part_of(struct address *src, struct address *dst, __u32 id,
					__u32 protocol)
{
	struct node *node = this_node();

	if (!src || !dst || !node)
		return 1;
	return flow_hash(node, src, dst, id >> 16, id, protocol) | 1;
}

INLINE void remember_part(__u64 part, __u32 who)
{
	bpf_map_update_elem(&parts, &part, &who, BPF_ANY);
}

INLINE __u32 owner_of_part(__u64 part)
{
	__u32 *who = bpf_map_lookup_elem(&parts, &part);

	return who ? *who : 0;
}

/*
 * Returns the ports for a later fragment, with the destination port in the upper half, or 0 if they are unknown. With
 * VIP_FRAGMENTS, ports do not affect the row, so any port will do that the VIP serves.
 */
__attribute__((noinline)) __u32 ports_of_part(struct vip *vip, __u64 part, __u32 protocol)
{
	if (vip && vip->flags & VIP_FRAGMENTS)
		return (__u32)(protocol == IPPROTO_TCP ? vip->any_tcp : vip->any_udp) << 16;
	return owner_of_part(PORTS_KEY(part));
}

__attribute__((noinline)) int remember_ports(__u64 part, __u32 sport, __u32 dport)
{
	remember_part(PORTS_KEY(part), sport | dport << 16);
	return 0;
}

/* Parses a fragment addressed to a VIP. */
INLINE int read_part(struct cursor *c, struct packet *p)
{
	__u32 ports;
	int why;

	if (p->vip->flags & VIP_DROPS_FRAGMENTS)
		return REASON_FRAGMENT;
	if (p->protocol != IPPROTO_TCP && p->protocol != IPPROTO_UDP)
		return REASON_ICMP;
	p->part = part_of(&p->src, &p->dst, p->id, p->protocol);
	if (!p->offset) {
		why = p->protocol == IPPROTO_TCP ? read_tcp(c, p) : read_udp(c, p);
		if (offset_of(p, c->at) - p->ip > p->length)
			return REASON_SHORT;	/* the ports were padding */
		if (why != STEER)
			return why;
		if (p->kind == KIND_SYN)
			return REASON_FRAGMENT;	/* no SYN needs fragments */
		remember_ports(p->part, p->sport, p->dport);
		return STEER;
	}
	if (p->protocol == IPPROTO_TCP && p->offset == 1)
		return REASON_FRAGMENT;	/* it could overwrite the TCP flags (RFC 1858, section 3) */
	p->kind = p->protocol == IPPROTO_TCP ? KIND_SEGMENT : KIND_DATAGRAM;
	ports = ports_of_part(p->vip, p->part, p->protocol);
	p->sport = ports;
	p->dport = ports >> 16;
	return ports || p->vip->flags & VIP_FRAGMENTS ? STEER : REASON_FRAGMENT_ORPHAN;
}

/* Records for later fragments whether this node has the connection. */
INLINE void record_part_owner(const struct packet *p, int found)
{
	if (unlikely(p->part))
		remember_part(p->part, found ? SELF : 0);
}
