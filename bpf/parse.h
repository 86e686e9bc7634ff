/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Parsing of a frame by one cursor with one bounds check per header. take returns NULL
 * if the header is truncated.
 */
#pragma once

#include "hash.h"

#define VLAN_TAGS 2
#define EXTENSIONS 4
#define EXTENSION_BYTES 0x7ff	/* limit for all extension headers together */
#define TUNNEL_PORT be16(6080)	/* GUE */
#define RETRANSMIT_WINDOW (1 << 24)	/* how many bytes a retransmission may lag behind the expected sequence number */

enum kind {
	KIND_SYN,		/* opens a connection */
	KIND_SEGMENT,		/* belongs to a connection */
	KIND_DATAGRAM,		/* UDP */
	KIND_ERROR,		/* ICMP about a segment or datagram of the flow */
};

/* A packet to a VIP, once parsed. */
struct packet {
	struct address src, dst;	/* as in packets of the client */
	__be16 sport, dport;
	__u8 protocol;			/* the flow's protocol, even for an ICMP error */
	__u8 kind;
	struct macs *macs;		/* start of the frame */
	__u64 l3;			/* offset of the (outer) IP header; 64 bits, so that the verifier tracks it */
	__u16 length;			/* IP packet length */
	__u16 l4;			/* offset of the transport header */
	struct vip *vip;
	__u64 ip;			/* offset of its IP header */
	__u32 ip_size;			/* size of the fixed IP header, which tells the version */
	__u64 tcp;			/* offset of the TCP header; 0 if not TCP, or a later fragment */
	__u64 part;			/* identifies the fragmented packet; 0 if not fragmented */
	__u32 id;			/* fragment identification */
	__u32 offset;			/* fragment offset, in units of 8 bytes */
};

INLINE int ip_version(const struct packet *p)
{
	return p->ip_size == sizeof(struct iphdr) ? 4 : 6;
}

/*
 * Keeps the struct in memory. In registers, clang would carry each field through branches
 * in which it has no value yet.
 */
INLINE void keep_in_memory(struct packet *p)
{
	asm volatile("" : : "r"(p) : "memory");
}

struct cursor {
	void *at, *end;
};

INLINE void *take(struct cursor *c, __u32 size)
{
	void *header = c->at;

	if (unlikely(header + size > c->end))
		return NULL;
	c->at = header + size;
	return header;
}

/* Skips at most mask bytes; the next take checks the bounds. The verifier needs the mask. */
INLINE void skip(struct cursor *c, __u64 size, __u64 mask)
{
	asm volatile("" : "+r"(size));	/* else clang removes the mask */
	c->at += size & mask;
}

INLINE struct cursor frame_of(struct xdp_md *ctx)
{
	return (struct cursor){ (void *)(long)ctx->data, (void *)(long)ctx->data_end };
}

/*
 * Returns the offset of a header, and hides its value from the verifier. The verifier then follows one path for all
 * possible offsets, whereas with pointers it would follow one path for each.
 */
INLINE __u64 offset_of(const struct packet *p, const void *header)
{
	__u64 offset = header - (void *)p->macs;

	asm volatile("" : "+r"(offset));	/* else clang adds to the pointer first */
	return offset;
}

/* Returns the header at that offset, or NULL if it is truncated. */
INLINE void *header_at(struct xdp_md *ctx, __u64 offset, __u32 size)
{
	struct cursor c = frame_of(ctx);

	skip(&c, offset, 0xfff);
	return take(&c, size);
}

/* Whether the frame has this many bytes. Only frames beyond a page need the helper. */
INLINE int is_whole(struct xdp_md *ctx, __u64 length)
{
	struct cursor c = frame_of(ctx);

	return likely(length <= c.end - c.at) || length <= bpf_xdp_get_buff_len(ctx);
}

struct vlan {
	__be16 tag, type;
};

/* An Ethernet header with tags, without the last type. */
struct vlan_header {
	struct macs macs;
	__u32 tag[VLAN_TAGS];
};

/* Returns the EtherType that follows up to VLAN_TAGS tags, or 0 if the frame is truncated. */
INLINE __be16 take_ethernet(struct cursor *c, struct packet *p)
{
	struct ethhdr *eth = take(c, sizeof(*eth));
	__be16 type;

	if (!eth)
		return 0;
	type = *(__be16 *)((void *)eth + sizeof(struct macs));	/* h_proto is packed: clang would read two bytes */
	p->macs = (void *)eth;
	p->l3 = sizeof(*eth);
#pragma unroll
	for (int i = 0; i < VLAN_TAGS; i++) {
		struct vlan *vlan;

		if (likely(type != be16(ETH_P_8021Q) && type != be16(ETH_P_8021AD)))
			break;
		vlan = take(c, sizeof(*vlan));
		if (!vlan)
			return 0;
		type = vlan->type;
		p->l3 += sizeof(*vlan);
	}
	return type;
}

INLINE struct address address_of(const struct in6_addr *ip)
{
	return (struct address){ { ip->in6_u.u6_addr32[0], ip->in6_u.u6_addr32[1],
				   ip->in6_u.u6_addr32[2], ip->in6_u.u6_addr32[3] } };
}

INLINE int is_address(const struct in6_addr *ip, const struct address *a)
{
	return ip->in6_u.u6_addr32[0] == a->word[0] && ip->in6_u.u6_addr32[1] == a->word[1] &&
	       ip->in6_u.u6_addr32[2] == a->word[2] && ip->in6_u.u6_addr32[3] == a->word[3];
}

/*
 * The functions below return STEER, PART for a fragment, or the reason why the packet
 * cannot be steered.
 */
#define STEER -1
#define PART -2

/* Parses the IPv4 header; the cursor moves behind its options. */
INLINE int read_ipv4(struct cursor *c, struct iphdr *ip, struct packet *p)
{
	p->length = be16(ip->tot_len);
	p->protocol = ip->protocol;
	p->ip = offset_of(p, ip);
	p->ip_size = sizeof(*ip);
	if (ip->version != 4 || ip->ihl < 5 || p->length < ip->ihl * 4)
		return REASON_BAD_HEADER;
	if (unlikely(ip->ihl > 5))
		skip(c, ip->ihl * 4 - sizeof(*ip), 0x3f);
	if (likely(!(ip->frag_off & be16(0x3fff))))
		return STEER;	/* neither "more fragments" nor an offset */
	p->id = ip->id;
	p->offset = be16(ip->frag_off) & 0x1fff;
	return PART;
}

struct extension {
	__u8 next, length;		/* units of 8 bytes, without the first 8 bytes */
	__be16 offset;			/* fragment header: offset and "more fragments" */
	__u32 rest;			/* fragment header: packet id */
};

INLINE int is_extension(__u8 next)
{
	return next == IPPROTO_HOPOPTS || next == IPPROTO_ROUTING || next == IPPROTO_DSTOPTS ||
	       next == IPPROTO_FRAGMENT;
}

/*
 * Moves behind the extension headers. Each is read at an offset from the first, so that the
 * verifier tracks one state instead of one per header.
 */
INLINE int read_extensions(struct cursor *c, __u8 next, struct packet *p)
{
	const struct cursor first = *c;
	int whole = STEER;
	__u64 size = 0;

#pragma unroll
	for (int i = 0; i < EXTENSIONS && is_extension(next); i++) {
		struct extension *e;

		*c = first;
		skip(c, size, EXTENSION_BYTES);
		e = take(c, sizeof(*e));
		if (!e)
			return REASON_SHORT;
		size += sizeof(*e) + (next == IPPROTO_FRAGMENT ? 0 : e->length * 8);
		if (next == IPPROTO_FRAGMENT && e->offset & be16(0xfff9)) {	/* an offset, or "more fragments" */
			p->id = e->rest;
			p->offset = be16(e->offset) >> 3;
			whole = PART;
		}
		next = e->next;
		if (whole == PART && p->offset)
			break;	/* data follows */
	}
	if (is_extension(next) || size > EXTENSION_BYTES)
		return REASON_EXTENSIONS;
	*c = first;
	skip(c, size, EXTENSION_BYTES);
	p->protocol = next;
	return whole;
}

/* Parses the IPv6 header; the cursor moves behind its extension headers. */
INLINE int read_ipv6(struct cursor *c, struct ipv6hdr *ip, struct packet *p)
{
	p->length = be16(ip->payload_len) + sizeof(*ip);
	p->protocol = ip->nexthdr;
	p->ip = offset_of(p, ip);
	p->ip_size = sizeof(*ip);
	if (ip->version != 6)
		return REASON_BAD_HEADER;
	if (unlikely(is_extension(ip->nexthdr)))
		return read_extensions(c, ip->nexthdr, p);
	return STEER;
}

/* The last six flags of a TCP header. */
enum { FIN = 1, SYN = 2, RST = 4, PSH = 8, ACK = 16, URG = 32 };

/* Checks the TCP flags. Every segment to a VIP must have ACK, SYN or RST set, and a SYN must not have ACK, FIN or RST. */
INLINE int read_tcp(struct cursor *c, struct packet *p)
{
	struct tcphdr *tcp = take(c, sizeof(*tcp));
	__u8 flags;

	if (!tcp)
		return REASON_SHORT;
	p->tcp = offset_of(p, tcp);
	p->sport = tcp->source;
	p->dport = tcp->dest;
	flags = ((__u8 *)tcp)[13];
	if (flags & SYN) {
		if (flags & (FIN | RST | ACK))
			return REASON_BAD_FLAGS;
		p->kind = KIND_SYN;
	} else {
		if (!(flags & (ACK | RST)))
			return REASON_BAD_FLAGS;
		p->kind = KIND_SEGMENT;
	}
	return STEER;
}

INLINE int read_udp(struct cursor *c, struct packet *p)
{
	struct udphdr *udp = take(c, sizeof(*udp));

	if (!udp)
		return REASON_SHORT;
	p->sport = udp->source;
	p->dport = udp->dest;
	p->kind = KIND_DATAGRAM;
	return STEER;
}

/* ICMP of both versions. <linux/icmp.h> needs the C library. */
struct icmp {
	__u8 type, code;
	__be16 checksum;
	__be32 rest;
};

enum { UNREACHABLE4 = 3, TIME_EXCEEDED4 = 11, PARAMETER_PROBLEM4 = 12 };
enum { UNREACHABLE6 = 1, PARAMETER_PROBLEM6 = 4 };	/* and the types between them */

INLINE int is_error4(__u8 type)
{
	return type == UNREACHABLE4 || type == TIME_EXCEEDED4 || type == PARAMETER_PROBLEM4;
}

INLINE int is_error6(__u8 type)
{
	return type >= UNREACHABLE6 && type <= PARAMETER_PROBLEM6;
}

struct port_pair {
	__be16 source, dest;
};

/*
 * An ICMP error quotes a packet from the VIP, so its addresses and ports in reverse order
 * identify the flow. The receiving node handles other ICMP packets.
 */
INLINE int read_quoted(struct cursor *c, struct packet *p)
{
	struct port_pair *ports;

	if (p->protocol != IPPROTO_TCP && p->protocol != IPPROTO_UDP)
		return REASON_ICMP;
	ports = take(c, sizeof(*ports));
	if (!ports)
		return REASON_ICMP;
	p->sport = ports->dest;
	p->dport = ports->source;
	p->kind = KIND_ERROR;
	return STEER;
}

INLINE int read_icmp4(struct cursor *c, struct packet *p)
{
	struct icmp *icmp = take(c, sizeof(*icmp));
	struct iphdr *quoted;

	if (!icmp)
		return REASON_SHORT;
	if (!is_error4(icmp->type))
		return REASON_ICMP;
	quoted = take(c, sizeof(*quoted));
	if (!quoted || quoted->version != 4 || quoted->ihl < 5 ||
	    quoted->frag_off & be16(0x1fff) || quoted->saddr != p->dst.word[3])
		return REASON_ICMP;
	if (quoted->ihl > 5)
		skip(c, quoted->ihl * 4 - sizeof(*quoted), 0x3f);
	p->src.word[3] = quoted->daddr;
	p->protocol = quoted->protocol;
	return read_quoted(c, p);
}

INLINE int read_icmp6(struct cursor *c, struct packet *p)
{
	struct icmp *icmp = take(c, sizeof(*icmp));
	struct ipv6hdr *quoted;

	if (!icmp)
		return REASON_SHORT;
	if (!is_error6(icmp->type))
		return REASON_ICMP;
	quoted = take(c, sizeof(*quoted));
	if (!quoted || quoted->version != 6 || !is_address(&quoted->saddr, &p->dst))
		return REASON_ICMP;
	p->src = address_of(&quoted->daddr);
	p->protocol = quoted->nexthdr;
	return read_quoted(c, p);
}
