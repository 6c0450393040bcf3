package diskcrypt

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/muster-edge/muster/upgrade/boot"
)

// WorksWhileLocked tells whether a locked machine reaches everybody whom the running system reaches on this interface.
// A locked machine has only its wired cards: no VLAN, no Wi-Fi, no LACP and no tunnel. If a disk counted on neighbours
// behind one of these, it would stay locked with the next start.
func WorksWhileLocked(name string) bool { return newSysInterface(name).worksWhileLocked() }

// sysInterface is the folder of a network interface in sysfs.
type sysInterface string

func newSysInterface(name string) sysInterface {
	return sysInterface(filepath.Join("/sys/class/net", name))
}

func (i sysInterface) worksWhileLocked() bool {
	switch {
	case i.isWiredNIC():
		return i.hasDriverWhileLocked()
	case i.has("bridge") && i.read("bridge/vlan_filtering") != "1", strings.HasPrefix(i.read("bonding/mode"), "active-backup"):
		ports, _ := filepath.Glob(i.path("lower_*")) // without them the interface does not count
		return len(ports) > 0 && !slices.ContainsFunc(ports, func(port string) bool { return !sysInterface(port).worksWhileLocked() })
	}
	// The cable of a pod on a bridge, behind which no member is; or of a machine in the lab, which has no initramfs.
	link, err := netlink.LinkByName(strings.TrimPrefix(filepath.Base(string(i)), "lower_"))
	return err == nil && link.Type() == "veth"
}

// isWiredNIC tells whether the interface is a piece of hardware with a cable.
func (i sysInterface) isWiredNIC() bool {
	return i.has("device") && !i.has("wireless") && !i.has("phy80211")
}

func (i sysInterface) hasDriverWhileLocked() bool {
	if !i.has("device/driver/module/initstate") { // which only a module has that is loaded
		return i.has("device/driver") // it is built into the kernel
	}
	module, err := os.Readlink(i.path("device/driver/module"))
	return err == nil && slices.Contains(boot.NetworkModules, filepath.Base(module))
}

func (i sysInterface) path(name string) string { return filepath.Join(string(i), name) }

func (i sysInterface) has(name string) bool {
	_, err := os.Stat(i.path(name))
	return err == nil
}

func (i sysInterface) read(name string) string {
	text, _ := os.ReadFile(i.path(name)) // an interface of another kind has no such file
	return strings.TrimSpace(string(text))
}
