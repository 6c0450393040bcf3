// Package iface puts addresses on this machine's links: the site's virtual one, and
// those that a link had before nobody gave it any.
//
// The virtual one is there for a bounded time, and the time is the kernel's
// (valid_lft): when nobody renews it, because the process that should is stopped,
// killed, or has lost the right to, the kernel removes the address by itself and
// answers for it no longer. Who may hold an address, and for how long, is not decided
// here.
package iface
