/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* Step 2: packets to a VIP, and the service at their port. */
#pragma once

#include "fragment.h"

/* Parses the transport header, unless the result for the IP header is a reason. */
INLINE int read_transport(struct cursor *c, struct packet *p, int ip_result, __u8 icmp)
{
	p->l4 = offset_of(p, c->at);
	if (ip_result != STEER)
		return ip_result == PART ? read_part(c, p) : ip_result;
	if (likely(p->protocol == IPPROTO_TCP))
		return read_tcp(c, p);
	if (p->protocol == IPPROTO_UDP)
		return read_udp(c, p);
	if (p->protocol != icmp)
		return REASON_NO_PORT;
	return icmp == IPPROTO_ICMP ? read_icmp4(c, p) : read_icmp6(c, p);
}

/* Looks up the address first, so that a packet to another address costs only this lookup. */
INLINE int read_vip4(struct cursor *c, struct iphdr *ip, struct packet *p)
{
	p->dst = mapped(ip->daddr);
	p->vip = find_vip(&p->dst);
	if (!p->vip)
		return REASON_NOT_VIP;
	p->src = mapped(ip->saddr);
	return read_transport(c, p, read_ipv4(c, ip, p), IPPROTO_ICMP);
}

INLINE int read_vip6(struct cursor *c, struct ipv6hdr *ip, struct packet *p)
{
	p->dst = address_of(&ip->daddr);
	p->vip = find_vip(&p->dst);
	if (!p->vip || is_ipv4(&p->dst))	/* IPv4-mapped addresses are invalid on the wire */
		return REASON_NOT_VIP;
	p->src = address_of(&ip->saddr);
	return read_transport(c, p, read_ipv6(c, ip, p), IPPROTO_ICMPV6);
}

#define NOT_SERVED ~0ULL	/* the port is not served */

INLINE int is_at(const struct served *s, __u32 port, __u32 protocol)
{
	return (__u16)(be16(port) - be16(s->port)) <= s->more && s->protocol == protocol;
}

INLINE __u64 service_of(const struct served *s)
{
	return s->service | (__u64)s->flags << 32;
}

/* As served_at, from an entry on, and without a call. */
INLINE __u64 search_ports(const struct vip *vip, __u32 first, __u32 port, __u32 protocol)
{
	const __u32 ports = vip->ports;

	for (__u32 i = first; i < VIP_PORTS && i < ports; i++)
		if (is_at(&vip->port[i], port, protocol))
			return service_of(&vip->port[i]);
	return NOT_SERVED;
}

/* The verifier checks this loop separately, instead of once per kind of packet. */
__attribute__((noinline)) __u64 served_after_first(struct vip *vip, __u32 port, __u32 protocol)
{
	return vip ? search_ports(vip, 1, port, protocol) : NOT_SERVED;
}

/* Returns the service number at a port, or 0 for the workers, with the SERVED_* flags in the upper 32 bits. */
INLINE __u64 served_at(struct vip *vip, __be16 port, __u8 protocol)
{
	if (likely(vip->ports && is_at(&vip->port[0], port, protocol)))
		return service_of(&vip->port[0]);
	return served_after_first(vip, port, protocol);
}

INLINE __u64 served_by(const struct packet *p)
{
	return served_at(p->vip, p->dport, p->protocol);
}

/* Leaves the TCP flags at other ports to the kernel, because a SYN-ACK there answers a connection of the node itself. */
INLINE int flags_reason(__u64 served)
{
	return served == NOT_SERVED ? REASON_NO_PORT : REASON_BAD_FLAGS;
}

/* Returns the number of the service in a result of served_at if it is a NAT service, or 0. */
INLINE __u32 nat_service(__u64 served)
{
	return served != NOT_SERVED && served >> 32 & SERVED_NAT ? served : 0;
}

/*
 * Returns the service number if the service's backends reply directly, or 0 if the rows steer the packet. It avoids a
 * branch, which would add 40 % to the verifier's work on Linux 6.1.
 */
INLINE __u32 direct_service(__u64 served)
{
	__u32 is_nat = (served >> 32) / SERVED_NAT & 1;

	asm volatile("" : "+r"(is_nat));	/* else clang makes a branch of it */
	return served & (is_nat - 1);
}
