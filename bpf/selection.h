/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Selects the backend for a packet to a service: the one in the flow table, or else the one in its
 * place of the ring. The table has UDP sessions, clients with affinity, and the TCP connections that a
 * search has found. Other connections need no lookup, because their places are not marked.
 */
#pragma once

#include "flow_table.h"
#include "service.h"

#define CONNECTION_TIMEOUT 10000	/* FLOW_TICKs, 3 h: longer than the usual interval of keepalives */
#define RECORDED 0x10000		/* beside the number of a backend: the table has the flow */
#define ELSEWHERE BACKENDS		/* in place of the number of a backend: on a host that the service lacks */

/*
 * Returns the backend of an entry if it has one of these flags, and counts the entry as used. The entry may be that
 * of an earlier connection, which a backend that has failed cannot deny. So RECORDED is omitted once per tick.
 */
INLINE __u32 recorded_backend(__u64 key, __u32 service, __u32 timeout, __u32 flags, __u32 now)
{
	__u64 *found = find_flow(key), entry;
	const struct backend *b;

	if (!found)
		return 0;
	entry = *(volatile __u64 *)found;
	b = backend_of(entry & FLOW_VALUE);
	if (!b || b->service != service || !(b->flags & flags) || (timeout && idle_time(entry, now) > (__s32)timeout))
		return 0;
	write_flow(found, key, (entry & FLOW_VALUE) | FLOW_CONFIRMED, now);
	if (unlikely((b->flags & (BACKEND_SILENT | BACKEND_TAKES)) == BACKEND_SILENT) && idle_time(entry, now) > 0)
		return entry & FLOW_VALUE;
	return (entry & FLOW_VALUE) | RECORDED;
}

/* The backend of a UDP session. A datagram without one begins it at the backend chosen. */
__attribute__((noinline)) __u32 backend_of_session(__u64 hash, __u32 service, __u32 timeout, __u32 chosen, __u32 kind)
{
	const __u32 number = recorded_backend(hash, service, timeout, BACKEND_KEEPS, flow_time()) & FLOW_VALUE;

	if (!number && chosen && kind == KIND_DATAGRAM)
		record_flow(hash, chosen);
	return number ?: chosen;
}

/*
 * As recorded_backend, for a TCP connection in a marked place. A mark outlasts the entries of its place, so
 * each SYN removes the entry of an earlier connection with the same addresses and ports.
 */
__attribute__((noinline)) __u32 backend_of_connection(__u64 hash, __u32 service, struct place *place, __u32 kind)
{
	const __u32 now = flow_time();
	__u32 number = 0;

	if (!place)
		return 0;
	if (kind == KIND_SYN)
		forget_flow(hash);
	else
		number = recorded_backend(hash, service, CONNECTION_TIMEOUT, BACKEND_KEEPS, now);
	if (number && place->marked != now)
		place->marked = now;
	else if (!number && (__s32)(now - place->marked) > CONNECTION_TIMEOUT)
		place->marked = 0;
	return number;
}

INLINE void record_connection(const struct flow *f, __u32 value)
{
	struct place *place = place_of(f->service, f->place);

	if (place) {
		place->marked = flow_time();
		record_flow(f->hash, value);
	}
}

/* Returns the backend of a service on the host of another backend, or ELSEWHERE. */
__attribute__((noinline)) __u32 backend_on_same_host(__u32 number, __u32 service)
{
	const struct backend *b = backend_of(number);

	return (b ? backend_on(&b->address, service) : 0) ?: ELSEWHERE;
}

__attribute__((noinline)) int share_host(__u32 one, __u32 other)
{
	const struct backend *a = backend_of(one), *b = backend_of(other);

	return a && b && is_address((const void *)&a->address, &b->address);
}

/* Returns the backend that an entry of any service names, with the timeout of that service in the upper half; 0 after that time. */
__attribute__((noinline)) __u32 shared_backend(__u64 key)
{
	const __u64 *found = find_flow(key), entry = found ? *found : 0;
	const struct backend *b = backend_of(entry & FLOW_VALUE);
	const __u32 service = b ? b->service : 0;
	const struct service *s = bpf_map_lookup_elem(&services, &service);

	if (!service || !s || (s->timeout && idle_time(entry, flow_time()) > s->timeout))
		return 0;
	return s->timeout << 16 | (entry & FLOW_VALUE);
}

/*
 * The backend of a client with affinity. The client has an entry for the service, and one for the address of the VIP.
 * New flows follow the second one, so a client that has had to leave its host at one port leaves it at all ports.
 * It lasts for the longest timeout of these services.
 */
__attribute__((noinline)) __u32 backend_of_client(struct flow *f, __u32 timeout, __u32 chosen)
{
	__u64 at_service, at_address;
	const struct backend *b;
	__u32 own, shared;

	if (!f)
		return 0;
	at_service = f->place ^ address_hash(f->service, 0);
	at_address = f->place ^ address_hash(pair(f->dst.word[0], f->dst.word[1]), pair(f->dst.word[2], f->dst.word[3]));
	own = recorded_backend(at_service, f->service, timeout, f->kind == KIND_SYN ? BACKEND_TAKES : BACKEND_KEEPS,
			       flow_time()) & FLOW_VALUE;
	shared = shared_backend(at_address);
	if (own && (!shared || share_host(own, shared & FLOW_VALUE))) {
		record_flow(at_address, (shared >> 16 > timeout ? shared & FLOW_VALUE : own) | FLOW_CONFIRMED);
		return own;
	}
	if (own && f->kind != KIND_SYN)
		return own;
	if (shared)
		shared = backend_on_same_host(shared & FLOW_VALUE, f->service);
	b = backend_of(shared);
	chosen = b && b->flags & BACKEND_TAKES ? shared : own ?: chosen;
	if (!chosen || f->kind == KIND_ERROR)
		return chosen;
	if (chosen != own)
		record_flow(at_service, chosen);
	if (chosen != shared && shared != ELSEWHERE)
		record_flow(at_address, chosen);
	return chosen;
}

/* Returns the hash that selects the place of a flow. */
__attribute__((noinline)) __u64 place_hash(struct flow *f, __u32 flags)
{
	const struct node *node = this_node();
	const struct address none = {};

	if (!f || !node)
		return 0;
	return flags & SERVICE_BY_CLIENT ? flow_hash_of(6, node, &f->src, &none, 0, 0, 0) : f->hash;
}

/* Returns the number of a backend, or 0, and RECORDED for a TCP connection. It sets f->place. */
INLINE __u32 select_backend(struct flow *f, const struct service *s)
{
	struct place *place;
	__u32 number;

	f->place = place_hash(f, s->flags);
	place = place_of(f->service, f->place);
	if (!place)
		return 0;
	number = place->backend;
	if (s->flags & SERVICE_BY_CLIENT)
		number = backend_of_client(f, s->timeout, number);
	else if (f->protocol == IPPROTO_UDP)
		number = backend_of_session(f->hash, f->service, s->timeout, number, f->kind);
	if (f->protocol == IPPROTO_TCP && place->marked)
		number = backend_of_connection(f->hash, f->service, place, f->kind) ?: number;
	return number;
}
