package k3s

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// checkIPForwarding says that the kernel passes on no packets, without which pods reach nobody.
func checkIPForwarding(root string) string {
	if readProcInt(root+"/proc/sys/net/ipv4/ip_forward") != 0 {
		return ""
	}
	return "this machine's pods reach nobody, for it forwards no packets: `sysctl -w net.ipv4.ip_forward=1`, and look in " +
		"/etc/sysctl.d for who turned that off"
}

// checkKernelLimits says which limit of this machine's kernel keeps its pods from their work, and the command that changes it;
// "" if none does. None of that is said by Kubernetes.
func checkKernelLimits(root string, role Role) string {
	const tracked = "/proc/sys/net/netfilter/nf_conntrack_"
	// The kernel drops packets at the limit, and connections end all the time.
	if limit := readProcInt(root + tracked + "max"); limit > 0 && readProcInt(root+tracked+"count") >= limit/20*19 {
		return fmt.Sprintf("this machine drops new connections, for it keeps track of %d at most: `sysctl -w "+
			"net.netfilter.nf_conntrack_max=%d` allows for more until K3s starts again, and %s "+
			"`--kube-proxy-arg=conntrack-min=%[2]d` from then on", limit, 4*limit, argsKey(role))
	}
	return checkInotifyLimits()
}

// checkInotifyLimits tries to watch a file, as containerd has to for each container (k3s#10020).
func checkInotifyLimits() string {
	open, err := os.Open(os.DevNull)
	if err != nil {
		return "" // the agent's own limit, which says nothing of others
	}
	defer open.Close()
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if errors.Is(err, unix.EMFILE) {
		return inotifyLimitMessage("instances", 8192)
	}
	if err != nil {
		return ""
	}
	defer unix.Close(watch)
	if _, err := unix.InotifyAddWatch(watch, os.DevNull, unix.IN_DELETE_SELF); errors.Is(err, unix.ENOSPC) {
		return inotifyLimitMessage("watches", 1<<19)
	}
	return ""
}

// inotifyLimitMessage names a limit of inotify(7), and what Muster's own image has.
func inotifyLimitMessage(what string, recommended int) string {
	return fmt.Sprintf("pods may not start on this machine, for no program can watch files any more: "+
		"`sysctl -w fs.inotify.max_user_%s=%d`, and write that into /etc/sysctl.d", what, recommended)
}
