// Package lab runs a whole site on one computer. Each node is a process tree in its own network, mount, PID, UTS and
// cgroup namespaces, and a bridge connects them. A lab of twenty nodes boots in seconds, and only the hardware is
// simulated.
//
// # Nodes
//
// A node's PID 1 is the muster binary itself (the hidden command "muster internal lab-init"). It sets up a read-only /usr, a
// fresh /etc on every boot, empty /run and /tmp, and the directories that survive a power cut: /oem, /usr/local,
// /etc/rancher, /var/lib/rancher, /var/lib/kubelet, /var/log and the CNI's directories, stored under DIR/nodes/NAME. It
// then runs the agent, reaps orphans, and keeps running if the agent exits.
//
// A node has no systemd. A systemctl script runs K3s instead, and writes its log to /var/log. Before a reboot or a
// poweroff, it stops the pods with their grace periods, as muster-pods.service does.
//
// # Power cuts
//
// A node's directory and its /oem are ext4 file systems on loop devices (data_disk.go). A power cut shuts them down
// without a flush and mounts them again, so unsynced writes are lost. It does not tear sectors, or model a disk that
// ignores flushes. On a host without loop devices they are plain directories, which lose nothing.
//
// # Slots
//
// With [Options.Image], each node also has a disk with A/B slots, built as for a real machine (disk.go). On each boot
// PID 1 does the work of the boot loader and muster-init: it selects a slot, records the boot attempt and writes the
// boot report. Package upgrade then works as on a real machine. The node uses only the image's metadata and its muster
// and k3s binaries. There is no recovery console, and a reset is only carried out if it erases the node.
//
// Such a node can reboot itself (restart.go). If the agent exits while the image is on trial, the node reboots after
// two seconds.
//
// # Cleanup
//
// No namespace, link or bridge is named outside the lab. Processes hold them all, and the kernel removes each
// with its last user. Taking a lab down therefore means killing its processes, unmounting the nodes' directories and
// removing its own. A crash cannot leave anything that [Lab.Down] would miss: a process starts work only after it is
// recorded in DIR/lab.json, and as a fallback Down also finds processes by the directory in their arguments. Processes
// are recorded with their start time, so a recycled PID is never signalled.
//
// Cgroups are an exception, because the kernel keeps empty ones. Each node has its own in every hierarchy, since
// kubelets that shared one would remove each other's pods. They are named after the lab's directory, and are removed by
// Down and before the node's next boot (cgroups.go). The other exception is an empty /dev/disk, if the host had none.
//
// # Network
//
// Each lab has a switch: a network namespace with one bridge, held by a dedicated process. Node i has the address
// 172.30.x.i/16 on eth0 and the switch has 172.30.x.254, where x is unique among running labs. The common /16 lets two
// labs with the same bridge name act as two sites on one LAN. The host's network namespace is never modified, and a lab
// has no Internet access.
//
// A node can be behind a NAT router, alone or with others ([Machines]). The router is another namespace that takes its
// first node's port and address on the switch, and always uses 192.168.1.0/24 on its LAN side. In every node, nI.lab
// resolves to the address of that port I, and switch.lab to the switch. See [NAT] for the types: full cone, restricted
// and symmetric. To the nodes behind routers, the switch is the Internet, and programs can run there ([Switch]).
//
// Packet loss, one-way drops, unplugged cables and partitions are nftables rules and link states in the switch. Many
// kernels lack sch_netem, so a userspace process adds latency (delay.go).
package lab
