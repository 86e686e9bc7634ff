/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The headers of a packet in a tunnel between nodes:
 *
 *	Ethernet | IP | UDP to TUNNEL_PORT | GUE | path | more hops | the packet
 *
 * The hops are the nodes that may own the flow, in the order to try them. The path header holds the number of hops and
 * the index of the current hop, which is the outer destination. The addresses of the second and third hop follow.
 *
 * Over IPv4 the headers take 40 bytes (IP 20, UDP 8, GUE 4, path 8), plus 4 for each further hop. Over IPv6 they take
 * 60 bytes, plus 16 for each further hop.
 */
#pragma once

#include "parse.h"

#define HOPS 3			/* the most hops that a packet can list */
#define PATH_VERSION 0x10	/* the lower four bits are flags */
#define PATH_HALF_OPEN 0x01	/* a SYN: hops before the last one accept it only as a retransmission */
#define SOURCE_PORTS 0xc000	/* the lower 14 bits are from the flow hash */
#define OUTER_TTL 64

/* Generic UDP Encapsulation, version 0, no control message. */
struct gue {
	__u8 words;		/* how many 32-bit words follow this header */
	__u8 protocol;		/* IPPROTO_IPIP or IPPROTO_IPV6 */
	__be16 flags;		/* none */
};

struct path {
	__u8 version;		/* version and flags */
	__u8 hops;		/* number of hops << 4 | index of the current one */
	__be16 view;		/* digest of the sender's epochs */
	__be32 tag;		/* proves that the sender has the cluster key */
};

/* The headers behind the outer IP header. */
struct tunnel {
	struct udphdr udp;
	struct gue gue;
	struct path path;
};
_Static_assert(sizeof(struct tunnel) == 20, "struct tunnel");

/*
 * A heartbeat: a GUE control message. The supervisor of a node sends the request
 * (l4/liveness.go), and the XDP program of its peer sends it back as the reply.
 */
#define GUE_CONTROL 0x20	/* in gue.words */
#define HEARTBEAT_REQUEST 1
#define HEARTBEAT_REPLY 2
#define HEARTBEAT_COMPATIBLE 3	/* a request whose view differs from the receiver's only by dead members */

struct heartbeat_message {
	__be32 sequence;	/* copied from the request */
	__be16 supervisor_age;	/* ms since the supervisor last sent heartbeats */
	__be16 loop_age;	/* ms since an event loop of a worker last ran */
};
#define LONG_AGO 0xffff		/* the maximum age, which also means never */
#define HEARTBEAT_WORDS (PATH_WORDS + sizeof(struct heartbeat_message) / 4)

#define PATH_WORDS (sizeof(struct path) / 4)

INLINE __u32 halves(__be32 word)
{
	return (word & 0xffff) + (word >> 16);
}

/* Folds a sum of fewer than 256 words. */
INLINE __u16 sum16(__u64 sum)
{
	return halves(halves((sum & 0xffff) + (sum >> 16)));
}

/* Returns the TCP or UDP checksum for a sum. It is never 0, which in UDP means that there is none. */
INLINE __be16 checksum_of(__u64 sum)
{
	return (__u16)~sum16(sum) ?: 0xffff;
}

/* What the checksum of a transport protocol covers. */
struct transport {
	__u64 pseudo;		/* sum of the pseudo header */
	__u64 header;		/* sum of the IP header */
	__u16 length;
	__u8 protocol;
};

/* Moves the cursor behind an IP header. Returns 0 for an IPv4 fragment. An IPv6 extension header counts as the protocol. */
INLINE int find_transport(struct cursor *c, struct transport *t)
{
	const struct iphdr *ip = take(c, sizeof(*ip));
	const __u32 *word = (void *)ip;

	if (!ip)
		return 0;
	if (likely(ip->version == 4)) {
		if (unlikely(ip->frag_off & be16(0x3fff)))
			return 0;
		t->protocol = ip->protocol;
		t->length = be16(ip->tot_len) - ip->ihl * 4;
		t->pseudo = (__u64)word[3] + word[4];
		t->header = 0;	/* because it has its own checksum */
		skip(c, ip->ihl * 4 - sizeof(*ip), 0x3f);
	} else {
		if ((void *)(word + 10) > c->end)
			return 0;
		c->at = (void *)(word + 10);
		t->protocol = ((struct ipv6hdr *)ip)->nexthdr;
		t->length = be16(((struct ipv6hdr *)ip)->payload_len);
		t->pseudo = (__u64)word[2] + word[3] + word[4] + word[5] + word[6] + word[7] + word[8] + word[9];
		t->header = t->pseudo + word[0] + word[1];
	}
	t->pseudo += be16(t->length) + be16(t->protocol);
	return 1;
}

/*
 * Returns the traffic class for the outer header of a tunnel, given the first two bytes of the inner packet. It has the
 * inner DSCP, because switches see only the outer header (RFC 2983, section 3.1). Its ECN field is 0, so that routers drop
 * the packet rather than set a mark that the receiver would lose (the compatibility mode of RFC 6040, section 4.1).
 */
INLINE __u8 outer_class(const void *inner)
{
	const __u32 first = be16(*(const __be16 *)inner);

	return first >> (first >> 11 & 4) & 0xfc;	/* shifts by 4 for version 6, and by 0 for version 4 */
}

INLINE void write_ip(struct iphdr *ip, __be32 from, __be32 to, __u8 protocol, __u16 length, __u32 ttl, __u8 class)
{
	const __be32 first = be32(0x45000000) | (__u32)class << 8 | (__u32)be16(length) << 16;
	const __be32 second = be32(0x00004000);	/* never fragmented */
	const __be32 third = be32(ttl << 24) | (__u32)protocol << 8;
	__u64 sum = (__u64)first + second + third + from + to;
	__be32 *word = (void *)ip;

	sum = halves((sum & 0xffff) + (sum >> 16));
	word[0] = first;
	word[1] = second;
	word[2] = third | (__u32)(__u16)~halves(sum) << 16;
	word[3] = from;
	word[4] = to;
}

INLINE void write_outer_ip(struct iphdr *ip, __be32 from, __be32 to, __u8 protocol, __u16 length, __u8 class)
{
	write_ip(ip, from, to, protocol, length, OUTER_TTL, class);
}

INLINE void write_outer_ip6(struct ipv6hdr *ip, const struct address *from,
			    const struct address *to, __u16 length, __u8 class)
{
	__be32 *word = (void *)ip;

	word[0] = be16(0x6000 | class << 4);
	word[1] = (__u32)be16(length - sizeof(*ip)) | be32(IPPROTO_UDP << 8 | OUTER_TTL);
	__builtin_memcpy(&word[2], from, sizeof(*from));
	__builtin_memcpy(&word[6], to, sizeof(*to));
}

/*
 * The size of this node's outer IP headers (20 or 40 bytes) and of the address of a hop (4 or
 * 16 bytes), computed without a branch, so that the verifier follows one path.
 */
INLINE __u64 outer_size(const struct node *node)
{
	return node->outer_ip & 0x3f;
}

INLINE __u64 hop_size(const struct node *node)
{
	return (node->outer_ip - 16 - (node->outer_ip & 8)) & 0x1f;
}

/* The size of the headers for a packet with the maximum number of hops. */
INLINE __u32 longest_overhead(const struct node *node)
{
	return outer_size(node) + sizeof(struct tunnel) + (HOPS - 1) * hop_size(node);
}

INLINE __be16 outer_type(const struct node *node)
{
	return node->outer_ip == sizeof(struct iphdr) ? be16(ETH_P_IP) : be16(ETH_P_IPV6);
}

/* Hides the exact value of a small number from the verifier, by adding a sum that is 0. */
INLINE void hide_from_verifier(const struct node *node, __u64 *number)
{
	const volatile struct node *n = node;

	*number = (*number + n->outer_ip - n->outer_ip) & 0x1f;
}

INLINE void swap_macs(struct macs *macs)
{
	__u32 *word = macs->word, first = word[0], second = word[1];

	word[0] = second >> 16 | word[2] << 16;
	word[1] = (word[2] >> 16) | first << 16;
	word[2] = first >> 16 | second << 16;
}

/* Decrements the TTL or hop limit of the packet; returns 0 if it has expired. */
INLINE int age4(struct iphdr *ip)
{
	__u32 sum;

	if (ip->ttl <= 1)
		return 0;
	ip->ttl--;
	sum = ip->check + be16(0x0100);	/* RFC 1141 */
	ip->check = sum + (sum >= 0xffff);
	return 1;
}

INLINE int age6(struct ipv6hdr *ip)
{
	if (ip->hop_limit <= 1)
		return 0;
	ip->hop_limit--;
	return 1;
}

/* As age4 or age6, for a packet that goes into a tunnel. Sets *class to its outer_class. */
INLINE int age(struct xdp_md *ctx, const struct packet *p, __u8 *class)
{
	struct iphdr *ip = header_at(ctx, p->ip, sizeof(*ip));

	if (!ip)
		return 0;
	*class = outer_class(ip);
	return ip->version == 6 ? age6((void *)ip) : age4(ip);
}
