package pods

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
)

const sysctlRoot = "/proc/sys/"

// modifiedSysctls are the host-wide sysctls that K3s, the kubelet and kube-proxy change.
var modifiedSysctls = []string{
	"vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops",
	"kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes",
	"net/netfilter/nf_conntrack_max", "net/netfilter/nf_conntrack_tcp_timeout_established",
	"net/netfilter/nf_conntrack_tcp_timeout_close_wait",
	sysctlRouteLocalnet, "net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding",
	sysctlBridgeIPTables, sysctlBridgeIP6Tables,
}

const sysctlRouteLocalnet = "net/ipv4/conf/all/route_localnet"

// sysctlBridgeIPTables and sysctlBridgeIP6Tables pass bridged traffic through the firewall. They appear, enabled, when
// K3s loads br_netfilter.
const (
	sysctlBridgeIPTables  = "net/bridge/bridge-nf-call-iptables"
	sysctlBridgeIP6Tables = "net/bridge/bridge-nf-call-ip6tables"
)

// SaveSysctls records the sysctl values before K3s first runs in this boot. Later calls do nothing.
func (m Machine) SaveSysctls() error {
	if m.SysctlBackup == "" {
		return nil
	}
	if _, err := os.Stat(m.SysctlBackup); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	before := map[string]string{sysctlBridgeIPTables: "0", sysctlBridgeIP6Tables: "0"}
	for _, name := range modifiedSysctls {
		if value, err := os.ReadFile(m.Root + sysctlRoot + name); err == nil { // otherwise the kernel lacks this sysctl
			before[name] = strings.TrimSpace(string(value))
		}
	}
	err := os.MkdirAll(filepath.Dir(m.SysctlBackup), 0o700)
	if err == nil {
		err = durable.WriteJSON(m.SysctlBackup, before)
	}
	if err != nil {
		return fmt.Errorf("save sysctls: %w", err)
	}
	return nil
}

// RestoreSysctls restores the values that SaveSysctls recorded. K3s must be stopped. Forwarding settings are kept if
// other software may need them: a Docker that started after K3s found them enabled and did not set them. route_localnet
// is always restored, because only kube-proxy needs it.
func (m Machine) RestoreSysctls() error {
	return m.restoreSysctls(m.Root == "" && hasOtherForwarders())
}

func (m Machine) restoreSysctls(others bool) error {
	var before map[string]string
	err := durable.ReadJSON(m.SysctlBackup, &before)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("restore sysctls: %w", err)
	}
	var all error
	for _, name := range modifiedSysctls {
		value, known := before[name]
		now, err := os.ReadFile(m.Root + sysctlRoot + name)
		forwards := strings.HasPrefix(name, "net/") && !strings.HasPrefix(name, "net/netfilter/") && name != sysctlRouteLocalnet
		changed := known && err == nil && strings.TrimSpace(string(now)) != value
		if !changed || (others && forwards) {
			continue
		}
		if err := os.WriteFile(m.Root+sysctlRoot+name, []byte(value), 0); err != nil {
			all = errors.Join(all, fmt.Errorf("restore sysctls: %w", err))
		}
	}
	return all
}

// hasOtherForwarders reports whether the machine has bridges or tunnels. K3s's own must have been removed.
func hasOtherForwarders() bool {
	links, err := listLinks()
	if err != nil {
		return true // keeping a setting is safer than breaking other networks
	}
	for _, link := range links {
		switch link.Type() {
		case "bridge", "tuntap", "wireguard":
			return true
		}
	}
	return false
}
