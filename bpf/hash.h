/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The flow hash: SipHash-1-3, keyed by the secret seed of the cluster, over source address,
 * destination address, source port, destination port and protocol in network byte order.
 * l4/hash.go has the same function.
 */
#pragma once

#include "maps.h"
#include "siphash.h"

INLINE __u64 pair(__be32 first, __be32 second)
{
	return (__u64)second << 32 | first;
}

INLINE __u64 flow_hash_of(int version, const struct node *node, const struct address *src, const struct address *dst,
			  __be16 sport, __be16 dport, __u8 protocol)
{
	__u64 last = (__u64)protocol << 32 | (__u64)dport << 16 | sport;
	struct sip s = sip_begin(node->seed);

	if (version == 4) {
		sip_word(&s, pair(src->word[3], dst->word[3]));
		return sip_end(&s, last | 13ULL << 56);
	}
	sip_word(&s, pair(src->word[0], src->word[1]));
	sip_word(&s, pair(src->word[2], src->word[3]));
	sip_word(&s, pair(dst->word[0], dst->word[1]));
	sip_word(&s, pair(dst->word[2], dst->word[3]));
	return sip_end(&s, last | 37ULL << 56);
}

INLINE __u64 flow_hash(const struct node *node, const struct address *src, const struct address *dst,
		       __be16 sport, __be16 dport, __u8 protocol)
{
	return flow_hash_of(is_ipv4(dst) ? 4 : 6, node, src, dst, sport, dport, protocol);
}

/*
 * The upper half of the hash selects the row: its value modulo ROWS = 2^16 + 1. A branch would
 * depend on the hash, so the processor would mispredict it for every second packet.
 */
INLINE __u32 row_of(__u64 hash)
{
	__s32 row = (hash >> 32 & 0xffff) - (hash >> 48), sign = row >> 31;

	asm volatile("" : "+r"(sign));	/* else clang makes a branch of it */
	return row + (sign & ROWS);
}

/* The lower half selects one of n slots. */
INLINE __u32 slot_of(__u64 hash, __u32 n)
{
	return (hash & 0xffffffff) * n >> 32;
}

/*
 * The table of VIPs. Its hash needs no secret key: only the operator adds entries, and a
 * lookup reads at most two buckets.
 */
INLINE __u64 address_hash(__u64 first, __u64 second)
{
	__u64 hash = first * 0x9e3779b97f4a7c15ULL ^ second;

	hash = (hash ^ hash >> 32) * 0xbf58476d1ce4e5b9ULL;
	return hash ^ hash >> 32;
}

/* first and second are the halves of the address. */
INLINE __u32 vip_in_bucket(__u32 index, __u64 first, __u64 second)
{
	const struct vip_bucket *bucket = bpf_map_lookup_elem(&vip_table, &index);

	if (unlikely(!bucket))
		return 0;
#pragma unroll
	for (int i = 0; i < VIP_BUCKET; i++) {
		const struct vip_entry *e = &bucket->entry[i];
		const __u64 *half = (const void *)&e->address;

		if (half[1] == second && half[0] == first)
			return e->vip;
	}
	return 0;
}

INLINE struct vip *find_vip(const struct address *a)
{
	__u64 first = pair(a->word[0], a->word[1]), second = pair(a->word[2], a->word[3]);
	__u64 hash = address_hash(first, second);
	__u32 vip = vip_in_bucket(hash & (VIP_BUCKETS - 1), first, second);

	if (!vip)
		vip = vip_in_bucket(hash >> 32 & (VIP_BUCKETS - 1), first, second);
	return vip ? bpf_map_lookup_elem(&vips, &vip) : NULL;
}
