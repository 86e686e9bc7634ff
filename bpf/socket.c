//go:build ignore

/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Selects the listening socket for a new connection: the flow hash selects one of the live
 * slots of the bind. The program also runs inside bpf_skc_lookup_tcp, without a packet, so
 * its only side effect is a counter for the case without any socket.
 */
#include "hash.h"

#define TRIES 8	/* slots to try if the socket of the selected one is gone */

INLINE struct address address_by_family(int family, __u32 ip4, const __u32 *ip6)
{
	/* Without this barrier, clang merges two loads into one with a computed pointer, which the verifier rejects. */
	asm volatile("" : "+r"(ip4));
	if (family == AF_INET)
		return mapped(ip4);
	return (struct address){ { ip6[0], ip6[1], ip6[2], ip6[3] } };
}

/* Returns the most specific bind. It tries the exact address, then 0.0.0.0, then ::. */
INLINE struct bind *find_bind(const struct bpf_sk_lookup *ctx, const struct address *local)
{
	struct bind_key key = {
		.address = *local,
		.port = ctx->local_port,
		.protocol = ctx->protocol,
	};
	struct bind *bind = bpf_map_lookup_elem(&binds, &key);

	if (!bind && ctx->family == AF_INET) {
		key.address = mapped(0);
		bind = bpf_map_lookup_elem(&binds, &key);
	}
	if (bind)
		return bind;
	key.address = (struct address){};
	return bpf_map_lookup_elem(&binds, &key);
}

SEC("sk_lookup")
int steer_socket(struct bpf_sk_lookup *ctx)
{
	struct address local = address_by_family(ctx->family, ctx->local_ip4, ctx->local_ip6);
	struct address remote = address_by_family(ctx->family, ctx->remote_ip4, ctx->remote_ip6);
	struct bind *bind = find_bind(ctx, &local);
	struct node *node = this_node();
	struct bpf_sock *sk;
	__u64 hash;
	__u32 slot;
	long err;

	if (!bind || !node)
		return SK_PASS;	/* not a listener of this node */
	hash = flow_hash(node, &remote, &local, ctx->remote_port, be16(ctx->local_port),
			 ctx->protocol);
	slot = slot_of(hash, bind->live);
	for (int i = 0; i < TRIES && i < bind->live; i++, slot++) {
		__u32 key;

		if (slot >= bind->live)
			slot = 0;
		key = bind->slot[slot & (BIND_SLOTS - 1)];
		sk = bpf_map_lookup_elem(&slots, &key);
		if (!sk)
			continue;
		err = bpf_sk_assign(ctx, sk, BPF_SK_LOOKUP_F_NO_REUSEPORT);
		bpf_sk_release(sk);
		if (!err)
			return SK_PASS;
	}
	count(REASON_NO_SLOT);
	return SK_DROP;
}
