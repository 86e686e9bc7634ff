// Package steering defines the values that decide which node owns a packet. All nodes must compute the same owner, so
// they share the inputs: the members of each epoch, the services that the fast path steers, and the claims on VIPs.
// Package cluster gets the nodes to agree on these values, package plan combines them into a Steering, and
// l4.Datapath.Apply writes that to the kernel.
package steering
