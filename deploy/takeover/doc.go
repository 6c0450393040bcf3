// Package takeover brings a machine that runs another Linux to an image of ours, over SSH and with nobody there. The
// image starts from memory (kexec) as the live system that other installers start from a medium or the network, and
// installs itself over the disk that the machine ran from.
//
//	this machine                                   the machine that is taken over
//	ssh ── the image's own muster, its kernel ──►  looks, changes nothing: [Response]
//	a person sees what will be lost, and agrees
//	    ── the system, for its memory ──────────►  adds its addresses, SSH host keys and permission, and starts it
//
// Until the installer writes to the disk, nothing has changed there: whatever is cut off, a restart brings the old
// system back. What goes over the connection is one [Request], then what it announces, each once the other side has
// answered.
//
// A machine that is a node leaves its system in its turn. What came waits there until the machine restarts for its site.
// What the node is ([NodeIdentity]) is added then, when nothing of it runs any more.
//
// [Session] is this side, [Host.Serve] the other. The image's muster runs there, so that it speaks for the live system
// which it starts, and for the processor that it was built for.
package takeover
