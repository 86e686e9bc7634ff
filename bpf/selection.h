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

/*
 * Returns the backend of an entry if it has one of these flags, and counts the entry as used. The entry may be that
 * of an earlier connection, which a backend that has failed cannot deny. So RECORDED is omitted once per tick.
 */
INLINE __u32 recorded_backend(__u64 key, __u32 service, __u32 timeout, __u32 flags)
{
	__u64 *found = find_flow(key), entry;
	const struct backend *b;
	__u32 now;

	if (!found)
		return 0;
	entry = *(volatile __u64 *)found;
	now = flow_time();
	b = backend_of(entry & FLOW_VALUE);
	if (!b || b->service != service || !(b->flags & flags) || (timeout && idle_time(entry, now) > timeout))
		return 0;
	write_flow(found, key, (entry & FLOW_VALUE) | FLOW_CONFIRMED, now);
	if (unlikely((b->flags & (BACKEND_SILENT | BACKEND_TAKES)) == BACKEND_SILENT) && idle_time(entry, now))
		return entry & FLOW_VALUE;
	return (entry & FLOW_VALUE) | RECORDED;
}

/* The backend of a UDP session. A datagram without one begins it at the backend chosen. */
__attribute__((noinline)) __u32 backend_of_session(__u64 hash, __u32 service, __u32 timeout, __u32 chosen, __u32 kind)
{
	const __u32 number = recorded_backend(hash, service, timeout, BACKEND_KEEPS) & FLOW_VALUE;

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
		number = recorded_backend(hash, service, CONNECTION_TIMEOUT, BACKEND_KEEPS);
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

/* Returns the backend of a service on the host that an entry of any service names, or 0. */
__attribute__((noinline)) __u32 backend_on_same_host(__u64 key, __u32 service, __u32 timeout)
{
	const __u64 *entry = find_flow(key);
	const struct backend *b = entry ? backend_of(*entry & FLOW_VALUE) : NULL;
	__u32 number;

	if (!b || (timeout && idle_time(*entry, flow_time()) > timeout))
		return 0;
	number = backend_on(&b->address, service);
	b = backend_of(number);
	return b && b->flags & BACKEND_TAKES ? number : 0;
}

/*
 * The backend of a client with affinity. The client has an entry for the service, and one for the
 * address of the VIP, by which it finds the same host at other ports.
 */
__attribute__((noinline)) __u32 backend_of_client(struct flow *f, __u32 timeout, __u32 chosen)
{
	__u64 at_service, at_address;
	__u32 number;

	if (!f)
		return 0;
	at_service = f->place ^ address_hash(f->service, 0);
	at_address = f->place ^ address_hash(pair(f->dst.word[0], f->dst.word[1]), pair(f->dst.word[2], f->dst.word[3]));
	number = recorded_backend(at_service, f->service, timeout, f->kind == KIND_SYN ? BACKEND_TAKES : BACKEND_KEEPS) & FLOW_VALUE;
	if (number) {
		record_flow(at_address, number | FLOW_CONFIRMED);
		return number;
	}
	number = backend_on_same_host(at_address, f->service, timeout) ?: chosen;
	if (number && f->kind != KIND_ERROR) {
		record_flow(at_service, number);
		record_flow(at_address, number);
	}
	return number;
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
