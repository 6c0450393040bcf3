// Package unlock protects a machine's disk key, so that unlocking requires the machine's own TPM and one peer on the
// same link. It needs no server, user input or configured address. A site whose machines all power on at once unlocks
// itself.
//
// # Key protection
//
// The disk key never changes. It is stored in a lock file on the unencrypted part of the disk, encrypted with two
// secrets:
//   - the local secret, which the TPM seals and releases to any process on this machine;
//   - the share, a random value that the file stores once per peer, sealed so that only that peer can read it.
//
// A machine without peers has no share, and its TPM alone unlocks the disk. That protects a removed or returned disk,
// but not a stolen machine. A machine without a TPM stores the local secret in the file, so a copy of its disk needs
// only a peer.
//
// # Protocol
//
//	locked machine                                      each peer
//	hello   (multicast on the link)    ------------->
//	                                   <-------------   nonce
//	request (nonce, share, signature)  ------------->
//	                                   <-------------   share
//
// The nonce changes every 30 seconds, and the signing key was generated in the TPM and cannot leave it. The machine
// must therefore be present when its share is released: a copy of everything that was ever on the disk is not enough.
// The share is returned sealed to an ephemeral key, so recorded traffic is useless.
//
// All packets use IPv6 link-local addresses, which routers do not forward. Every packet carries a MAC that only the two
// machines can compute, so unauthenticated hosts get no reply and cause no work.
//
// # Threat model
//
//   - Any host on the link learns the ID of a locked machine and its number of peers.
//   - A helping peer learns the machine's share, which is useless without that machine's TPM.
//   - An attacker who copies the disk learns the public keys of the site's machines. One who also has the machine
//     learns the local secret, but not the share.
//   - An attacker with two machines from one link, or with one machine and access to the site's link, learns
//     everything. The remedy is revocation: the other machines remove the stolen one from their clients
//     (Lock.SetClients), and it can no longer unlock anywhere. A machine that was off at the time learns of the
//     revocation from the others on its link before it releases a share.
//
// # Usage
//
// Create makes the lock of a new disk, Open reads it on each boot, and Key returns the disk key. Serve responds to
// other machines from the start, even while the local disk is locked. Later the agent sets the machines to serve
// (SetClients), discovers those on the same link (Reachable), and makes the disk depend on them (SetPeers).
//
// In a two-machine site, neither machine could boot without the other. A Helper is an additional peer that has no disk
// of its own.
//
// No change can lock the owner out. New peers take effect only after one of them has returned its share. The file is
// replaced atomically, so a power failure leaves the old or the new lock, and both unlock the same disk. The old lock
// is then overwritten. However, a machine stays locked if its TPM was cleared, or if it was off while all its peers
// were replaced. It then needs the recovery key, which this package does not store.
package unlock
