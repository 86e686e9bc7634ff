/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Counts the SYNs that this node accepts as their owner, before a firewall can drop them. User space
 * compares them with the completed handshakes, and deletes the entries (l4/handshakes.go).
 */
#pragma once

#include "vip.h"

struct handshakes {
	__u64 flows;		/* a bit for each flow, so that many SYNs of one flow count once */
	__u32 syns;
	__u32 completed;	/* NAT services only; workers count this for listeners */
};
_Static_assert(sizeof(struct handshakes) == 16, "struct handshakes");

/* Keyed by listener. A VIP's NAT services share one entry with port 0, because they may have many ports. */
MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_HASH, struct bind_key, struct handshakes, BINDS + VIPS, BPF_F_NO_PREALLOC) handshakes SEC(".maps");

INLINE struct handshakes *handshakes_at(const struct address *vip, __u16 port)
{
	const struct bind_key key = { *vip, port, IPPROTO_TCP, 0 };
	struct handshakes *h = bpf_map_lookup_elem(&handshakes, &key);
	const struct handshakes none = {};

	if (likely(h))
		return h;
	bpf_map_update_elem(&handshakes, &key, &none, BPF_NOEXIST);
	return bpf_map_lookup_elem(&handshakes, &key);
}

/* client is any mix of the source address and port. The verifier checks this function separately. */
__attribute__((noinline)) int count_syn_at(struct vip *vip, struct address *dst, __u32 dport, __u32 client)
{
	struct handshakes *h;

	if (!vip || !dst)
		return 0;	/* unreachable */
	h = handshakes_at(dst, nat_service(served_at(vip, dport, IPPROTO_TCP)) ? 0 : be16(dport));
	if (h) {
		h->syns++;
		h->flows |= 1ULL << (client * 0x9e3779b1U >> 26);
	}
	return 0;
}

/* Counts the packet if it is a SYN. Called for packets whose flow this node serves itself. */
INLINE void count_syn(struct packet *p)
{
	if (unlikely(p->kind == KIND_SYN))
		count_syn_at(p->vip, &p->dst, p->dport, p->src.word[3] ^ p->sport);
}
