//go:build ignore

/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Selects the socket of a QUIC packet by its connection ID, so that a connection stays at its
 * worker when the client's address changes or other workers start. Each UDP address has its
 * own copy of the program and of the maps. l4/reuseport loads them.
 */
#include "quic.h"

#define QUIC_SOCKETS 4096
#define QUIC_LIVE 256
#define TRIES 8	/* sockets to try, in case the list still includes closed ones */

struct quic_bind {
	struct quic_key key[QUIC_KEYS];	/* indexed by the key number in a connection ID */
	__u64 live;	/* entries of socket[] in use */
	__u16 socket[QUIC_LIVE];	/* those that accept new connections */
};

MAP_DEFINITION(BPF_MAP_TYPE_REUSEPORT_SOCKARRAY, __u32, __u64, QUIC_SOCKETS, 0) quic_sockets SEC(".maps");
MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct quic_bind, 1, 0) quic_bind SEC(".maps");

INLINE int select_socket(struct sk_reuseport_md *ctx, __u32 socket)
{
	return !bpf_sk_select_reuseport(ctx, &quic_sockets, &socket, 0);
}

/* Selects the socket that the connection ID names. Returns false if this node did not issue the ID. */
INLINE int select_by_id(struct sk_reuseport_md *ctx, const struct quic_bind *bind)
{
	const struct quic_key *key;
	__u8 head[QUIC_HEAD];
	const __u8 *id;
	__u64 target;

	if (bpf_skb_load_bytes(ctx, sizeof(struct udphdr), head, sizeof(head)))
		return 0;	/* too short for a QUIC packet */
	id = quic_id(head);
	if (!id)
		return 0;
	key = &bind->key[id[0] >> 5];
	target = quic_target(key, id);
	return target >> 16 == key->node && select_socket(ctx, target & 0xffff);
}

/*
 * A packet whose ID selects no socket either begins a connection or belongs to one that has ended. It goes to a socket
 * that accepts new connections. If the kernel chose instead, it could pick the socket of a draining worker.
 */
SEC("sk_reuseport")
int steer_quic(struct sk_reuseport_md *ctx)
{
	__u32 zero = 0, at;
	const struct quic_bind *bind = bpf_map_lookup_elem(&quic_bind, &zero);

	if (!bind || select_by_id(ctx, bind))
		return SK_PASS;
	at = (__u64)ctx->hash * bind->live >> 32;
	for (int i = 0; i < TRIES && i < bind->live; i++, at++) {
		if (at >= bind->live)
			at = 0;
		if (select_socket(ctx, bind->socket[at & (QUIC_LIVE - 1)]))
			return SK_PASS;
	}
	return SK_DROP;
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
