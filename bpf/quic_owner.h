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
	__u64 longest;	/* IP packet that fits into the tunnel to every peer; 0: no limit */
};

MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct quic_settings, 1, 0) quic_settings SEC(".maps");

/* The peer for the number of a node in IDs; 0: several members have this number. */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u32, __u32, 2 * PEERS, 0) quic_nodes SEC(".maps");

INLINE __u32 owner_of_new(__u64 hash, __u32 flags);

/*
 * The verifier checks this function separately. As a branch of from_client, it doubled the work
 * of the verifier of Linux 6.1.
 */
__attribute__((noinline)) int steer_by_id(struct xdp_md *ctx, struct datagram *d)
{
	__u32 zero = 0, number, *peer = NULL, reason = REASON_QUIC_SENT;
	const struct quic_settings *quic = bpf_map_lookup_elem(&quic_settings, &zero);
	struct node *node = this_node();
	struct owners to = {};
	const __u8 *head, *id;
	struct packet p;
	__u64 hash;

	if (!quic || !node || !d)
		return XDP_DROP;	/* unreachable */
	head = header_at(ctx, d->l4 + sizeof(struct udphdr), QUIC_HEAD);
	if (!head)
		return pass_or_drop(REASON_SHORT);
	p = (struct packet){ .kind = KIND_DATAGRAM, .l3 = d->l3, .ip = d->l3, .ip_size = d->ip_size, .length = d->length };
	/* Also for this node: else probes find a size that fails once a router selects another node. */
	if (unlikely(quic->longest && p.length > quic->longest))
		return too_big(ctx, &p, ip_version(&p), p.length, quic->longest);
	id = quic_id(head);
	if (likely(id)) {
		number = quic_target(&quic->key, id) >> 16;
		if (number == quic->key.node)
			return pass_or_drop(REASON_QUIC_LOCAL);
		peer = bpf_map_lookup_elem(&quic_nodes, &number);
	}
	/* A worker would reset the connection. While rows converge, its node may be alive. */
	if (unlikely(!peer && !(head[0] & QUIC_LONG)))
		return pass_or_drop(is_converging(node, 0) ? REASON_CONVERGING : REASON_QUIC_UNKNOWN);
	if (likely(peer && *peer)) {
		to.first = *peer;
		hash = id[1] << 8 | id[2];	/* random bytes, for the source port of the tunnel */
	} else {
		hash = flow_hash(node, &d->src, &d->dst, d->sport, d->dport, IPPROTO_UDP);
		to.first = owner_of_new(hash, d->flags);
		reason = REASON_SENT;
	}
	if (to.first == SELF)
		return pass_or_drop(d->flags & SERVED_LOCAL_ONLY ? REASON_LOCAL_ONLY : REASON_LOCAL);
	if (!to.first)
		return pass_or_drop(node->flags & NODE_SERVES ? REASON_ALONE : REASON_NO_OWNER);
	p.macs = header_at(ctx, 0, sizeof(*p.macs));
	return p.macs ? to_owner(ctx, node, &p, hash, &to, reason) : XDP_DROP;
}

/* Returns the peer that accepts a new connection; 0: none. flags: SERVED_*. */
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

/* Steers a datagram to a port with SERVED_QUIC. The ports are those that select its row. */
INLINE int to_quic_owner(struct xdp_md *ctx, const struct packet *p, __be16 sport, __be16 dport, __u32 flags)
{
	struct scratch *scratch = this_scratch();

	if (!scratch)
		return XDP_DROP;	/* unreachable */
	if (unlikely(p->part))
		return pass_or_drop(REASON_FRAGMENT);	/* forbidden by RFC 9000, section 14 */
	scratch->datagram = (struct datagram){
		.src = p->src, .dst = p->dst, .sport = sport, .dport = dport, .l3 = p->l3,
		.l4 = p->l4, .length = p->length, .ip_size = p->ip_size, .flags = flags,
	};
	return steer_by_id(ctx, &scratch->datagram);
}
