// Package netboot installs machines that start from the network, from a laptop, a server or a member of the site, beside
// the DHCP server that is there. Nothing has to be set on that one: ours gives no addresses, it only says what to start
// (ProxyDHCP).
//
//	firmware ── DHCP ──► loads iPXE (TFTP) ── DHCP ──► boot.ipxe, kernel, initrd, live.img (HTTP)
//	live system ── POST /configuration ──► installs ── POST /written ──► restarts from its disk
//	installed system ── POST /installed ──► it is done, and is offered nothing any more
//
// The image is public: whoever asks gets it. The configuration holds the site's secrets. A machine gets it encrypted
// to a key that it made for this one purpose, and only as long as the [Window] is open: for so many machines, until
// some hour. What this does not prevent is in docs/THREATMODEL.md.
//
// [Serve] is the server. [FetchConfig], [ReportWritten] and [Report] are what a machine asks it and tells it.
package netboot
