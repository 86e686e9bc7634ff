/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The XDP side of NAT services. Their packets are steered by row, like packets to listeners, but the flow table takes
 * the place of the sockets. nat.c then translates them on the owning node.
 */
#pragma once

#include "nat_flow.h"
#include "tunnel_tx.h"
#include "vip.h"

#define NOT_NAT -1

/* The key of a lookup; the stack has no room for it. */
MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct nat_tuple, 1, 0) nat_key SEC(".maps");

/*
 * Whether a segment belongs to a newer connection than this half-open or closed flow, because the client has reused its
 * port. Another node may have that connection. seq is the upper half of the sequence number.
 */
INLINE int is_newer(const struct nat_entry *flow, __u16 seq)
{
	const __u16 near = RETRANSMIT_WINDOW >> 16;

	if (flow->established && !is_closed(flow))
		return 0;
	return (__u16)(seq - (flow->acknowledged >> 16) + near) >= 2 * near;
}

/* The verifier checks this function once, instead of once per kind of packet. */
__attribute__((noinline)) int find_nat_flow(struct vip *vip, struct address *src, struct address *dst,
					    __u64 transport, __u64 part)
{
	const __u8 protocol = transport >> 32, kind = transport >> 40;
	const __be16 sport = transport, dport = transport >> 16;
	__u32 zero = 0;
	struct nat_tuple *key = bpf_map_lookup_elem(&nat_key, &zero);
	void *table = this_nat_table();
	const struct nat_entry *flow;
	int found;

	if (!vip || !src || !dst || !key || !table || !nat_service(served_at(vip, dport, protocol)))
		return NOT_NAT;
	if (part && !sport)	/* a later fragment, with VIP_FRAGMENTS */
		return owner_of_part(part) == SELF;
	*key = (struct nat_tuple){ *src, *dst, sport, dport, protocol, 0, 0 };
	flow = live_flow(table, key);
	found = flow && (kind != KIND_SYN || !(flow->established || is_closed(flow)));
	if (found && protocol == IPPROTO_TCP && (kind == KIND_SYN || kind == KIND_SEGMENT))
		found = !is_newer(flow, transport >> 48);
	if (part)
		remember_part(part, found ? SELF : 0);
	return found;
}

/*
 * Whether this node has the packet's flow. For a SYN, only a half-open connection counts. Returns NOT_NAT if the port
 * does not belong to a NAT service.
 */
INLINE int has_nat_flow(struct xdp_md *ctx, struct packet *p)
{
	const struct tcphdr *tcp = p->tcp ? header_at(ctx, p->tcp, sizeof(*tcp)) : NULL;
	/* The fields are packed into one word, because a BPF function takes at most five arguments. */
	__u64 transport = p->sport | (__u64)p->dport << 16 | (__u64)p->protocol << 32 | (__u64)p->kind << 40;

	if (tcp)
		transport |= (__u64)(__builtin_bswap32(tcp->seq) >> 16) << 48;
	return find_nat_flow(p->vip, &p->src, &p->dst, transport, p->part);
}

/* Returns the number of a peer, or 0 if it sends no heartbeats. */
INLINE __u32 unless_down(__u32 number)
{
	const struct peer *peer = bpf_map_lookup_elem(&peers, &number);

	return peer && !(peer->flags & PEER_DOWN) ? number : 0;
}

/*
 * Returns the nodes that a datagram visits. A datagram does not show whether it begins a flow, so the current owner
 * comes last and accepts every datagram for which the others have no flow. If the list has room, the current owner also
 * comes first, so that its own flows need no detour.
 */
INLINE struct owners nat_datagram_owners(__u64 row, __u32 flags)
{
	__u32 owner = row & 0xffff;
	__u32 previous = unless_down(row >> 16 & 0xffff), older = unless_down(row >> 32 & 0xffff);

	if (flags & SERVED_LOCAL_ONLY)
		return (struct owners){ SELF, 0, 0, 0 };
	if (!previous) {
		previous = older;
		older = 0;
	}
	if (flags & SERVED_RECENTLY_LOCAL && owner != SELF && previous != SELF) {
		older = previous;
		previous = SELF;
	}
	if (!previous)
		return (struct owners){ owner, 0, 0, 0 };
	if (older)
		return (struct owners){ previous, older, owner, 0 };
	if (previous == SELF || !owner)
		return (struct owners){ previous, owner, 0, 0 };
	return (struct owners){ owner, previous, owner, 0 };
}
