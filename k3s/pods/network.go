package pods

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/k3s/upstream"
)

// removeNamespaces removes the network namespaces of terminated pods, and with them their veth pairs. It keeps
// namespaces with processes, because Podman uses the same names.
func removeNamespaces(root string) error {
	paths, err := filepath.Glob(root + upstream.PodNamespaces)
	if err != nil || len(paths) == 0 {
		return err
	}
	inUse, err := namespacesInUse()
	if err != nil {
		return err
	}
	for _, path := range paths {
		if id, err := namespaceAt(path); err != nil || inUse[id] {
			continue // an error means that it was removed concurrently
		}
		for unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) == nil { // "ip netns" may mount them twice
		}
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove a pod's network namespace: %w", err)
		}
	}
	return nil
}

// namespaceID uniquely identifies a namespace.
type namespaceID struct{ device, inode uint64 }

func namespaceAt(path string) (namespaceID, error) {
	var stat unix.Stat_t
	err := unix.Stat(path, &stat)
	return namespaceID{stat.Dev, stat.Ino}, err
}

func namespacesInUse() (map[namespaceID]bool, error) {
	all, err := filepath.Glob("/proc/[0-9]*/ns/net")
	inUse := map[namespaceID]bool{}
	for _, path := range all {
		if id, err := namespaceAt(path); err == nil { // otherwise the process has exited
			inUse[id] = true
		}
	}
	return inUse, err
}

// removeLinks removes the host-side interfaces of K3s and its pods.
func removeLinks() error {
	links, err := listLinks()
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	bridge := 0
	for _, link := range links {
		if link.Attrs().Name == upstream.PodBridge {
			bridge = link.Attrs().Index
		}
	}
	for _, link := range links {
		a := link.Attrs()
		ofPod := bridge != 0 && a.MasterIndex == bridge && link.Type() == "veth"
		if !ofPod && !slices.Contains(upstream.Interfaces, a.Name) {
			continue
		}
		// The kernel may already be removing it, together with its peer's namespace.
		if err := netlink.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
			return fmt.Errorf("remove interface %s: %w", a.Name, err)
		}
	}
	return nil
}

// removeRoutes removes flannel's routes to other nodes' pods over the host's interfaces (--flannel-backend=host-gw).
// Other routes disappear with flannel's interface. A stale route would misdirect packets for this node's future pods.
func removeRoutes(root string) error {
	text, err := os.ReadFile(root + upstream.FlannelDir + "/subnet.env")
	if err != nil {
		return nil // flannel has not run since boot
	}
	for line := range strings.SplitSeq(string(text), "\n") {
		key, value, _ := strings.Cut(line, "=")
		_, pods, err := net.ParseCIDR(value)
		if err != nil || (key != "FLANNEL_NETWORK" && key != "FLANNEL_IPV6_NETWORK") {
			continue
		}
		routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			return fmt.Errorf("list routes: %w", err)
		}
		for _, route := range routes {
			if route.Gw == nil || route.Dst == nil || !isNodeSubnet(route.Dst, pods) {
				continue
			}
			if err := netlink.RouteDel(&route); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("remove the route to %s: %w", route.Dst, err)
			}
		}
	}
	return nil
}

// isNodeSubnet reports whether network is one node's subnet of the pod network, at K3s's default size. A larger one may
// belong to the LAN.
func isNodeSubnet(network, pods *net.IPNet) bool {
	ones, bits := network.Mask.Size()
	nodeIPv4, nodeIPv6 := bits == 32 && ones == 24, bits == 128 && ones == 64
	return pods.Contains(network.IP) && (nodeIPv4 || nodeIPv6)
}

// maxListAttempts limits the retries of a netlink dump, which is interrupted while the interfaces of terminated pods
// disappear.
const maxListAttempts = 50

func listLinks() (links []netlink.Link, err error) {
	for range maxListAttempts {
		links, err = netlink.LinkList()
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return links, err
}

// removeIPSets removes the ipsets of network policies. The rules that use them must be removed first.
func removeIPSets() error {
	sets, err := netlink.IpsetListAll()
	if err != nil {
		return nil // the kernel has no ipset support
	}
	for _, set := range sets {
		if !strings.HasPrefix(strings.TrimPrefix(set.SetName, "inet6:"), "KUBE-") {
			continue
		}
		if err := netlink.IpsetDestroy(set.SetName); err != nil {
			return fmt.Errorf("remove IP set %s: %w", set.SetName, err)
		}
	}
	return nil
}
