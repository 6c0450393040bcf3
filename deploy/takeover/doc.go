// Package takeover replaces another Linux system with a Muster image, over SSH and without physical access. The image
// boots from memory (kexec) as the same live system that otherwise boots from installation media or the network, and
// installs itself over the machine's system disk.
//
//	local machine                                  target machine
//	ssh ── the image's muster binary and kernel ─► read-only preflight checks: [Response]
//	the user reviews the data loss and confirms
//	    ── the live system ──────────────────────► adds addresses, SSH host keys and install consent; boots it
//
// The target is unchanged until the installer writes to the disk, so after any earlier interruption a reboot restores
// the old system. The connection carries one [Request] and then the files that it announces, each after the target has
// responded.
//
// A target that is already a node waits for its site's reboot lock, and keeps the files until it reboots. Its
// [NodeIdentity] is added then, after the node has stopped.
//
// [Session] is the local side and [Host.Serve] the remote side. The target runs the image's own muster binary, which
// matches both the live system and its architecture.
package takeover
