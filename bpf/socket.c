//go:build ignore

/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Selects the listening socket for a new connection by consistent hashing. The flow hash selects one of all slots of
 * the bind, and is hashed again until it selects a live one. So when a slot stops, only its own flows move, they spread
 * evenly, and they move back when it returns.
 *
 * The program also runs inside bpf_skc_lookup_tcp, without a packet, so it has side effects only if no socket is left.
 */
#include "capture.h"
#include "closed_ports.h"

#define DRAWS 64	/* then the slots are tried in turn; with 1 of 8 slots live, 1 flow in 5000 gets that far */

INLINE struct address address_by_family(int family, __u32 ip4, const __u32 *ip6)
{
	/* Without this barrier, clang merges two loads into one with a computed pointer, which the verifier rejects. */
	asm volatile("" : "+r"(ip4));
	if (family == AF_INET)
		return mapped(ip4);
	return (struct address){ { ip6[0], ip6[1], ip6[2], ip6[3] } };
}

/* Returns the most specific bind. It tries the exact address, then 0.0.0.0, then ::, unless it sets *closed. */
INLINE struct bind *find_bind(const struct bpf_sk_lookup *ctx, const struct address *local, int *closed)
{
	struct bind_key key = {
		.address = *local,
		.port = ctx->local_port,
		.protocol = ctx->protocol,
	};
	struct bind *bind = bpf_map_lookup_elem(&binds, &key);

	if (bind)
		return bind;
	*closed = is_closed_port(ctx, local);
	if (*closed)
		return NULL;
	if (ctx->family == AF_INET) {
		key.address = mapped(0);
		bind = bpf_map_lookup_elem(&binds, &key);
	}
	if (bind)
		return bind;
	key.address = (struct address){};
	return bpf_map_lookup_elem(&binds, &key);
}

/* Gives the connection to the socket of a slot. Returns 0 if the slot is not live, or if its socket is gone. */
__attribute__((noinline)) int assign_slot(struct bpf_sk_lookup *ctx, __u32 slot)
{
	struct bpf_sock *sk = slot == NO_SLOT ? NULL : bpf_map_lookup_elem(&slots, &slot);
	long err;

	if (!sk)
		return 0;
	err = bpf_sk_assign(ctx, sk, BPF_SK_LOOKUP_F_NO_REUSEPORT);
	bpf_sk_release(sk);
	return !err;
}

SEC("sk_lookup")
int steer_socket(struct bpf_sk_lookup *ctx)
{
	struct address local = address_by_family(ctx->family, ctx->local_ip4, ctx->local_ip6);
	struct address remote = address_by_family(ctx->family, ctx->remote_ip4, ctx->remote_ip6);
	int closed = 0;
	struct bind *bind = find_bind(ctx, &local, &closed);
	struct node *node = this_node();
	struct tcphdr syn;
	__u64 hash;

	if (!bind || !node)
		return closed ? SK_DROP : SK_PASS;	/* not a listener of this node; SK_DROP refuses */
	hash = flow_hash(node, &remote, &local, ctx->remote_port, be16(ctx->local_port),
			 ctx->protocol);
	for (int i = 0; i < DRAWS; i++) {
		if (assign_slot(ctx, bind->slot[slot_of(hash, bind->count) & (BIND_SLOTS - 1)]))
			return SK_PASS;
		hash = address_hash(hash, i);
	}
	for (__u32 i = 0; i < BIND_SLOTS && i < bind->count; i++)
		if (assign_slot(ctx, bind->slot[i]))
			return SK_PASS;
	syn = (struct tcphdr){ .source = ctx->remote_port, .dest = be16(ctx->local_port), .doff = sizeof(syn) / 4, .syn = 1 };
	report_segment(&remote, &local, &syn, pass_or_drop(REASON_NO_SLOT));
	return SK_DROP;
}
