/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* The connection IDs of QUIC. internal/quicid makes them, and describes their layout. */
#pragma once

#include "siphash.h"

#define QUIC_ID 12		/* bytes of an ID */
#define QUIC_KEYS 8		/* the upper 3 bits of an ID number its key */
#define QUIC_HEAD (6 + QUIC_ID)	/* bytes up to the end of the ID in a long header */
#define QUIC_LONG 0x80		/* in the first byte: a long header */

struct quic_key {
	__u64 hash[2];
	__u64 node;	/* the number of this node in IDs of the key */
};

/* Returns the destination ID from the first QUIC_HEAD bytes of a packet, or NULL if the ID has a different length. */
INLINE const __u8 *quic_id(const __u8 *head)
{
	if (!(head[0] & QUIC_LONG))
		return head + 1;	/* a short header has no length */
	return head[5] == QUIC_ID ? head + 6 : NULL;
}

/* Returns the numbers in an ID: node << 16 | socket. */
INLINE __u64 quic_target(const struct quic_key *key, const __u8 *id)
{
	struct sip s = sip_begin(key->hash);
	__u64 first, last;

	__builtin_memcpy(&first, id, 8);
	__builtin_memcpy(&last, id + 4, 8);
	first = (first & 0xffffffffffffffULL) | 7ULL << 56;
	return (last >> 24 ^ sip_end(&s, first)) & 0xffffffffffULL;
}
