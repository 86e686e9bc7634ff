/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Packet sampling. A few dropped packets are always sampled. While a capture runs, every packet that matches its filter
 * is sampled too. Without a capture, this costs two comparisons per packet.
 */
#pragma once

#include "parse.h"

#define DROPS_SAMPLED 4		/* per CPU and tick of the clock */
#define DROP_BYTES 128		/* bytes kept from a dropped packet */
#define SAMPLE_HEADERS 256	/* bytes always copied, so that the filter can be applied */
#define SAMPLE_BYTES 2048	/* most bytes kept from a captured packet; a power of two */
#define DROPS_RING (64 << 10)
#define CAPTURES_RING (1 << 20)

/* A packet as it arrived (captured), or as it was when dropped. */
struct sample {
	__u64 at;		/* monotonic ns */
	__u32 result;		/* VERDICT and REASON */
	__u32 ifindex;
	__u32 length;		/* full frame length */
	__u32 kept;		/* bytes in frame[] */
	__u8 frame[SAMPLE_BYTES + 8];	/* 8 more, for reads at the last byte */
};
_Static_assert(sizeof(struct sample) == 24 + SAMPLE_BYTES + 8, "struct sample");
#define SAMPLE_HEADER 24

/* The filter of a capture, for packets as the client sent them. Zero matches all. */
struct filter {
	struct address src, dst;
	__be16 sport, dport;
	__u8 protocol;
	__u8 verdict;		/* verdict + 1; 0 matches any */
	__u16 reason;		/* reason + 1; 0 matches any */
	__u32 bytes;		/* bytes to capture from each packet */
	__u32 unused;
	__u64 until;		/* monotonic ns */
	__u64 left;		/* packets still to be captured */
	__u64 lost;		/* captured while the ring buffer was full */
};
_Static_assert(sizeof(struct filter) == 72, "struct filter");

/* Sampled drops in the current tick. */
struct drops_sampled {
	__u64 tick, count;
};

MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct sample, 2, 0) sample SEC(".maps");
MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct drops_sampled, 1, 0) drops_sampled SEC(".maps");
MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, struct filter, 1, 0) filter SEC(".maps");

struct {
	uint_field(type, BPF_MAP_TYPE_RINGBUF);
	uint_field(max_entries, DROPS_RING);
} drops SEC(".maps");

struct {
	uint_field(type, BPF_MAP_TYPE_RINGBUF);
	uint_field(max_entries, CAPTURES_RING);
} captures SEC(".maps");

#define SAMPLE_DROPPED 0		/* indexes of `sample` */
#define SAMPLE_CAPTURED 1

/* The flag is read afresh for each use, because keeping a copy would double the paths that the verifier explores. */
INLINE int is_capturing(const struct node *node)
{
	return *(const volatile __u8 *)&node->flags & NODE_CAPTURING;
}

/* Copies at most `bytes` bytes of the frame into the sample. */
INLINE int copy_frame(struct xdp_md *ctx, struct sample *s, __u32 bytes)
{
	__u32 length = bpf_xdp_get_buff_len(ctx);

	s->ifindex = ctx->ingress_ifindex;
	s->length = length;
	if (bytes > length)
		bytes = length;
	bytes -= 1;
	asm volatile("" : "+r"(bytes));	/* the 6.1 verifier rules out length 0 only with a single comparison */
	if (bytes >= SAMPLE_BYTES)
		return 0;
	bytes += 1;
	s->kept = bytes;
	return !bpf_xdp_load_bytes(ctx, 0, s->frame, bytes);
}

/* Copies a packet before the program changes it. */
__attribute__((noinline)) int capture_arrival(struct xdp_md *ctx)
{
	__u32 zero = 0, one = SAMPLE_CAPTURED;
	struct sample *s = bpf_map_lookup_elem(&sample, &one);
	struct filter *f = bpf_map_lookup_elem(&filter, &zero);

	if (!s || !f)
		return 0;
	s->kept = 0;
	s->at = bpf_ktime_get_ns();
	if (s->at >= f->until || !f->left)
		return 0;
	__builtin_memset(s->frame, 0, SAMPLE_HEADERS);	/* clears the previous packet */
	if (!copy_frame(ctx, s, f->bytes < SAMPLE_HEADERS ? SAMPLE_HEADERS : f->bytes))
		s->kept = 0;
	if (s->kept > f->bytes)
		s->kept = f->bytes;
	return 0;
}

INLINE void sample_drop(struct xdp_md *ctx, __u32 result)
{
	const struct clock *clock = this_clock();
	__u32 zero = 0, first = SAMPLE_DROPPED;
	struct drops_sampled *n = bpf_map_lookup_elem(&drops_sampled, &zero);
	struct sample *s = bpf_map_lookup_elem(&sample, &first);

	if (!clock || !n || !s)
		return;
	if (n->tick != clock->now) {
		n->tick = clock->now;
		n->count = 0;
	}
	if (n->count >= DROPS_SAMPLED)
		return;
	n->count++;
	s->at = clock->now;
	s->result = result;
	if (copy_frame(ctx, s, DROP_BYTES))
		bpf_ringbuf_output(&drops, s, SAMPLE_HEADER + DROP_BYTES, 0);
}

INLINE __u8 byte_at(const struct sample *s, __u32 at)
{
	return s->frame[at & (SAMPLE_BYTES - 1)];
}

INLINE __be16 half_at(const struct sample *s, __u32 at)
{
	return *(__be16 *)&s->frame[at & (SAMPLE_BYTES - 1)];
}

INLINE __be32 word_at(const struct sample *s, __u32 at)
{
	return *(__be32 *)&s->frame[at & (SAMPLE_BYTES - 1)];
}

/* Compares an address in the frame with the filter's address. Returns 0 if they are equal or the filter accepts any. */
INLINE __u32 differs(const struct sample *s, __u32 at, __u32 v4, const struct address *a)
{
	if (!(a->word[0] | a->word[1] | a->word[2] | a->word[3]))
		return 0;
	if (v4)
		return a->word[0] | a->word[1] | (a->word[2] ^ MAPPED) | (a->word[3] ^ word_at(s, at));
	return (a->word[0] ^ word_at(s, at)) | (a->word[1] ^ word_at(s, at + 4)) |
	       (a->word[2] ^ word_at(s, at + 8)) | (a->word[3] ^ word_at(s, at + 12));
}

#define MATCHES 1

/*
 * Returns MATCHES if the IP packet at that offset matches the filter; otherwise the offset of
 * its inner packet, or 0. ICMP has no ports to compare. The verifier checks this function
 * separately, for any offset.
 */
__attribute__((noinline)) __u32 match_at(__u32 at)
{
	__u32 zero = 0, one = SAMPLE_CAPTURED, v4, from, to, inside = 0;
	struct sample *s = bpf_map_lookup_elem(&sample, &one);
	struct filter *f = bpf_map_lookup_elem(&filter, &zero);
	__u32 protocol;

	if (!s || !f)
		return 0;
	v4 = byte_at(s, at) >> 4 == 4;
	protocol = byte_at(s, at + (v4 ? 9 : 6));
	from = at + (v4 ? 12 : 8);
	to = from + (v4 ? 4 : 16);
	at += v4 ? (byte_at(s, at) & 0xf) * 4 : sizeof(struct ipv6hdr);
	for (int i = 0; i < EXTENSIONS && !v4 && is_extension(protocol); i++) {
		__u32 more = protocol == IPPROTO_FRAGMENT ? 0 : byte_at(s, at + 1) * 8;

		protocol = byte_at(s, at);
		at += 8 + more;
	}
	if (protocol == IPPROTO_IPIP || protocol == IPPROTO_IPV6)
		inside = at;
	else if (protocol == IPPROTO_UDP && half_at(s, at + 2) == TUNNEL_PORT)
		inside = at + sizeof(struct udphdr) + 4 + (byte_at(s, at + 8) & 0x1f) * 4;
	if (differs(s, to, v4, &f->dst))
		return inside;
	if (protocol == IPPROTO_ICMP || protocol == IPPROTO_ICMPV6)
		return MATCHES;
	if (differs(s, from, v4, &f->src) || (f->protocol && f->protocol != protocol) ||
	    (f->sport && f->sport != half_at(s, at)) || (f->dport && f->dport != half_at(s, at + 2)))
		return inside;
	return MATCHES;
}

INLINE int matches(const struct sample *s, const struct filter *f, __u32 result)
{
	__u32 at = sizeof(struct ethhdr);
	__be16 type = half_at(s, at - 2);

	if ((f->verdict && f->verdict != 1 + VERDICT(result)) || (f->reason && f->reason != 1 + REASON(result)))
		return 0;
	for (int i = 0; i < VLAN_TAGS && (type == be16(ETH_P_8021Q) || type == be16(ETH_P_8021AD)); i++) {
		at += sizeof(struct vlan);
		type = half_at(s, at - 2);
	}
	if (type != be16(ETH_P_IP) && type != be16(ETH_P_IPV6))
		return !(f->protocol | f->sport | f->dport | f->src.word[3] | f->dst.word[3]);
	at = match_at(at);
	return at == MATCHES || (at && match_at(at) == MATCHES);
}

INLINE void report_capture(__u32 result)
{
	__u32 zero = 0, one = SAMPLE_CAPTURED, size;
	struct sample *s = bpf_map_lookup_elem(&sample, &one);
	struct filter *f = bpf_map_lookup_elem(&filter, &zero);

	if (!s || !f || !s->kept || !f->left || !matches(s, f, result))
		return;
	s->result = result;
	__sync_fetch_and_add(&f->left, -1);	/* two CPUs may report one packet too many; user space counts again */
	size = SAMPLE_HEADER + s->kept;
	if (size > sizeof(*s) || bpf_ringbuf_output(&captures, s, size, 0))
		__sync_fetch_and_add(&f->lost, 1);
}

/* Reports a packet that was dropped or captured, with its result. */
__attribute__((noinline)) int report_packet(struct xdp_md *ctx, __u32 result)
{
	const struct node *node = this_node();

	if (VERDICT(result) == XDP_DROP)
		sample_drop(ctx, result);
	if (node && is_capturing(node))
		report_capture(result);
	return 0;
}
