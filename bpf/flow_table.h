/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * A host's flow table is a set-associative cache that maps a flow hash to a 14-bit value. On a node, the value is a
 * backend number. A lookup reads one cache line. Each entry is one word, so CPUs need no lock. If two CPUs write the
 * same entry at once, one of the writes is lost.
 *
 * A new entry replaces the least recently used entry in its bucket. Entries that no second packet has confirmed are
 * evicted first, so a flood from forged sources occupies only one entry per bucket.
 */
#pragma once

#include "maps.h"

#define FLOW_BUCKETS 131072
#define FLOW_WAYS 8
#define FLOW_TICK 30		/* the table counts time in units of 2^30 ns */

/* The layout of an entry. Its upper 25 bits are the upper 25 bits of the key. The key's lower bits select the bucket. */
#define FLOW_VALUE 0x3fff
#define FLOW_CONFIRMED 0x4000
#define FLOW_USED_AT 15		/* first bit of the 24-bit time of last use */
#define FLOW_TIME 0xffffff
#define FLOW_KEY_AT 39

#define UNCONFIRMED_AGE 4096	/* FLOW_TICKs by which an unconfirmed entry counts as older */

struct flow_bucket {
	__u64 entry[FLOW_WAYS];
};

MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct flow_bucket, FLOW_BUCKETS, BPF_F_MMAPABLE) flows SEC(".maps");

/* Returns the current time in flow table ticks. It is never 0. */
INLINE __u32 flow_time(void)
{
	const struct clock *clock = this_clock();

	return clock ? (clock->now >> FLOW_TICK) + 1 : 1;
}

/* Returns the ticks since an entry was last used, or -1 if another CPU has already used it in the next tick. */
INLINE __s32 idle_time(__u64 entry, __u32 now)
{
	return (__s32)((now + 1 - (entry >> FLOW_USED_AT)) & FLOW_TIME) - 1;
}

INLINE struct flow_bucket *bucket_of(__u64 key)
{
	__u32 index = key & (FLOW_BUCKETS - 1);

	return bpf_map_lookup_elem(&flows, &index);
}

INLINE __u64 *find_flow(__u64 key)
{
	struct flow_bucket *bucket = bucket_of(key);

	if (unlikely(!bucket))
		return NULL;
#pragma unroll
	for (int i = 0; i < FLOW_WAYS; i++)
		if (!((bucket->entry[i] ^ key) >> FLOW_KEY_AT))
			return &bucket->entry[i];
	return NULL;
}

/* Writes the entry only if it changes, so that CPUs can share the cache line of a busy flow. */
INLINE void write_flow(__u64 *entry, __u64 key, __u32 value, __u32 now)
{
	const __u64 next = key >> FLOW_KEY_AT << FLOW_KEY_AT | (__u64)(now & FLOW_TIME) << FLOW_USED_AT | value;

	if (*entry != next)
		*entry = next;
}

/* Adds or replaces an entry. value may have FLOW_CONFIRMED. The verifier checks this function separately. */
__attribute__((noinline)) int record_flow(__u64 key, __u32 value)
{
	struct flow_bucket *bucket = bucket_of(key);
	const __u32 now = flow_time();
	__u64 oldest = 0;	/* the oldest entry so far: age << 3, with its way encoded in the low bits */

	if (!bucket)
		return 0;
#pragma unroll
	for (int i = 0; i < FLOW_WAYS; i++) {
		const __u64 entry = bucket->entry[i];
		__u64 age = (__u32)(idle_time(entry, now) + 1) + (~entry & FLOW_CONFIRMED) / (FLOW_CONFIRMED / UNCONFIRMED_AGE), older;

		if (!((entry ^ key) >> FLOW_KEY_AT) || !entry)
			age = (__u64)(1 + !!entry) << 32;
		age = age << 3 | (FLOW_WAYS - 1 - i);
		older = (__s64)(oldest - age) >> 63;
		asm volatile("" : "+r"(older));	/* else clang makes a branch, which the processor cannot predict */
		oldest ^= (oldest ^ age) & older;
	}
	write_flow(&bucket->entry[~oldest & (FLOW_WAYS - 1)], key, value, now);
	return 0;
}

INLINE void forget_flow(__u64 key)
{
	__u64 *entry = find_flow(key);

	if (entry)
		*entry = 0;
}
