package pods

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
)

const sysctlRoot = "/proc/sys/"

// modifiedSysctls are the settings of the kernel that K3s, the kubelet and kube-proxy change for the whole machine.
var modifiedSysctls = []string{
	"vm/overcommit_memory", "vm/panic_on_oom", "kernel/panic", "kernel/panic_on_oops",
	"kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes",
	"net/netfilter/nf_conntrack_max", "net/netfilter/nf_conntrack_tcp_timeout_established",
	"net/netfilter/nf_conntrack_tcp_timeout_close_wait",
	sysctlRouteLocalnet, "net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding",
	sysctlBridgeIPTables, sysctlBridgeIP6Tables,
}

const sysctlRouteLocalnet = "net/ipv4/conf/all/route_localnet"

// sysctlBridgeIPTables and sysctlBridgeIP6Tables send what goes through a bridge to the firewall. They are there, and
// on, once K3s has loaded the module br_netfilter.
const (
	sysctlBridgeIPTables  = "net/bridge/bridge-nf-call-iptables"
	sysctlBridgeIP6Tables = "net/bridge/bridge-nf-call-ip6tables"
)

// SaveSysctls notes the kernel's settings as they are before K3s first runs in this boot. Later calls change nothing.
func (m Machine) SaveSysctls() error {
	if m.SysctlBackup == "" {
		return nil
	}
	if _, err := os.Stat(m.SysctlBackup); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	before := map[string]string{sysctlBridgeIPTables: "0", sysctlBridgeIP6Tables: "0"}
	for _, name := range modifiedSysctls {
		if value, err := os.ReadFile(m.Root + sysctlRoot + name); err == nil { // else the kernel has no such setting
			before[name] = strings.TrimSpace(string(value))
		}
	}
	err := os.MkdirAll(filepath.Dir(m.SysctlBackup), 0o700)
	if err == nil {
		err = durable.WriteJSON(m.SysctlBackup, before)
	}
	if err != nil {
		return fmt.Errorf("note the kernel's settings: %w", err)
	}
	return nil
}

// RestoreSysctls gives the kernel the settings back that it had before K3s, which has to be gone. What concerns
// forwarded packets stays while others may need it: a Docker that started after K3s found it on, and left it alone. That
// others reach 127.0.0.1 here is kube-proxy's wish alone.
func (m Machine) RestoreSysctls() error {
	return m.restoreSysctls(m.Root == "" && hasOtherForwarders())
}

func (m Machine) restoreSysctls(others bool) error {
	text, err := os.ReadFile(m.SysctlBackup)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var before map[string]string
	if err == nil {
		err = json.Unmarshal(text, &before)
	}
	if err != nil {
		return fmt.Errorf("restore the kernel's settings: %w", err)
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
			all = errors.Join(all, fmt.Errorf("restore the kernel's settings: %w", err))
		}
	}
	return all
}

// hasOtherForwarders tells whether the machine has bridges or tunnels that are not of K3s, whose own are gone.
func hasOtherForwarders() bool {
	links, err := listLinks()
	if err != nil {
		return true // rather leave a setting than cut others off
	}
	for _, link := range links {
		switch link.Type() {
		case "bridge", "tuntap", "wireguard":
			return true
		}
	}
	return false
}
