package k3s

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api/condition"
)

// checkIPForwarding returns a condition if a kernel setting stops the pods' IPv4 packets. Those of the host are neither
// bridged nor forwarded, so a probe from there does not notice.
func checkIPForwarding(root string) condition.Condition {
	switch {
	case readProcInt(root+"/proc/sys/net/ipv4/ip_forward") == 0:
		return condition.IPForwardingDisabled.New()
	case readProcInt(root+"/proc/sys/net/bridge/bridge-nf-call-iptables") == 0:
		return condition.ServiceUnreachable.New("service", "cluster DNS", "error", "net.bridge.bridge-nf-call-iptables is 0")
	}
	return condition.Condition{}
}

// limitCheckInterval is the time between two runs of a [limitCheck].
const limitCheckInterval = time.Minute

// limitCheck finds what keeps new pods and connections from a Node that is Ready.
type limitCheck struct {
	lastCheck time.Time // initially, when the Node became Ready
	result    condition.Condition
}

func (c *limitCheck) check(root string, role Role, n node, name string) condition.Condition {
	if c.lastCheck.IsZero() {
		c.lastCheck = time.Now() // taints are removed only after the Node is Ready
	}
	if time.Since(c.lastCheck) >= limitCheckInterval {
		c.lastCheck = time.Now()
		c.result = condition.First(checkKernelLimits(root, role), n.checkTaints(name))
	}
	return c.result
}

// checkKernelLimits detects a kernel limit that breaks pods. Kubernetes reports none of them.
func checkKernelLimits(root string, role Role) condition.Condition {
	const conntrack = "/proc/sys/net/netfilter/nf_conntrack_"
	// Connections close constantly, so treat a table that is 95% full as full.
	if limit := readProcInt(root + conntrack + "max"); limit > 0 && readProcInt(root+conntrack+"count") >= limit/20*19 {
		return condition.ConntrackTableFull.New("limit", limit, "recommended", 4*limit, "args_key", argsKey(role))
	}
	return checkInotifyLimits()
}

// checkInotifyLimits tries to watch a file, as containerd does for each container (k3s#10020). It recommends the limits
// of Muster's own image.
func checkInotifyLimits() condition.Condition {
	open, err := os.Open(os.DevNull)
	if err != nil {
		return condition.Condition{} // the agent's own descriptor limit does not affect pods
	}
	defer open.Close()
	watch, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if errors.Is(err, unix.EMFILE) {
		return condition.InotifyLimitReached.New("sysctl", "fs.inotify.max_user_instances", "recommended", 8192)
	}
	if err != nil {
		return condition.Condition{}
	}
	defer unix.Close(watch)
	if _, err := unix.InotifyAddWatch(watch, os.DevNull, unix.IN_DELETE_SELF); errors.Is(err, unix.ENOSPC) {
		return condition.InotifyLimitReached.New("sysctl", "fs.inotify.max_user_watches", "recommended", 1<<19)
	}
	return condition.Condition{}
}
