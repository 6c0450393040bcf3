package pods

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/k3s/upstream"
)

// inNetNS runs fn, and the processes that it starts, in a new network namespace. The thread is discarded afterwards.
func inNetNS(t *testing.T, fn func() error) {
	t.Helper()
	systemtest.Needs(t, "root")
	require.Zero(t, os.Getuid(), "network namespaces need root")
	done := make(chan error, 1)
	go func() {
		defer close(done) // also when require exits this goroutine
		runtime.LockOSThread()
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			done <- err
			return
		}
		done <- fn()
	}()
	require.NoError(t, <-done)
}

// addPod creates what CNI creates for a pod: a namespace mounted in containerd's location, and a veth pair to the
// bridge.
func addPod(t *testing.T, root, name string, bridge netlink.Link) (string, error) {
	path := filepath.Join(root, filepath.Dir(upstream.PodNamespaces), name)
	t.Cleanup(func() { _ = unix.Unmount(path, unix.MNT_DETACH) }) // already unmounted if it was removed
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return "", err
	}
	if err := os.WriteFile(path, nil, 0o444); err != nil {
		return "", err
	}
	created := make(chan error)
	go func() {
		runtime.LockOSThread()
		own, err := netns.Get()
		if err == nil {
			err = unix.Unshare(unix.CLONE_NEWNET)
		}
		if err == nil {
			err = unix.Mount(fmt.Sprintf("/proc/self/task/%d/ns/net", unix.Gettid()), path, "", unix.MS_BIND, "")
		}
		if err == nil { // only the mount may hold the namespace, and the main thread never exits
			err = errors.Join(netns.Set(own), own.Close())
		}
		created <- err
	}()
	if err := <-created; err != nil {
		return "", err
	}
	pod, err := netns.GetFromPath(path)
	if err != nil {
		return "", err
	}
	defer pod.Close()
	return path, netlink.LinkAdd(&netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: "veth" + name[len(name)-4:], MasterIndex: bridge.Attrs().Index},
		PeerName:  "eth0", PeerNamespace: netlink.NsFd(pod),
	})
}

func linkNames() (string, error) {
	links, err := listLinks()
	var names []string
	for _, link := range links {
		names = append(names, link.Attrs().Name)
	}
	return strings.Join(names, " "), err
}

func TestNetworkCleanup_RemovesOnlyPodNamespacesAndLinks(t *testing.T) {
	root := t.TempDir()
	var after string
	inNetNS(t, func() error {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: upstream.PodBridge}}
		own := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "mine"}}
		for _, link := range []netlink.Link{
			bridge, own, &netlink.Vxlan{LinkAttrs: netlink.LinkAttrs{Name: "flannel.1"}, VxlanId: 1, Port: 8472},
			&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "vethmine"}, PeerName: "vethpeer"},
		} {
			if err := netlink.LinkAdd(link); err != nil {
				return fmt.Errorf("add %s: %w", link.Attrs().Name, err)
			}
		}
		for _, name := range []string{"cni-0001", "cni-0002"} {
			if _, err := addPod(t, root, name, bridge); err != nil {
				return err
			}
		}
		inUse, err := addPod(t, root, "cni-0003", own)
		if err != nil {
			return err
		}
		if _, err := addPod(t, root, "own-0004", own); err != nil {
			return err
		}
		// For example, a Podman container.
		container := exec.Command("nsenter", "--net="+inUse, "cat")
		hold, err := container.StdinPipe()
		if err != nil {
			return err
		}
		echo, err := container.StdoutPipe()
		if err != nil {
			return err
		}
		if err := container.Start(); err != nil {
			return err
		}
		if _, err = hold.Write([]byte("x")); err == nil {
			_, err = echo.Read(make([]byte, 1)) // it is in the namespace now
		}
		for range 2 { // idempotent
			if err == nil {
				err = removeNamespaces(root)
			}
			if err == nil {
				err = removeLinks()
			}
		}
		_ = hold.Close()
		_ = container.Wait() // cat's exit status is irrelevant
		if err != nil {
			return err
		}
		after, err = linkNames()
		return err
	})
	require.Equal(t, "lo mine vethpeer vethmine veth0003 veth0004", after)
	left, err := filepath.Glob(root + "/run/netns/*")
	require.NoError(t, err)
	require.Equal(t, []string{root + "/run/netns/cni-0003", root + "/run/netns/own-0004"}, left)
}

func TestRemoveIPSets_RemovesOnlyClusterSets(t *testing.T) {
	inNetNS(t, func() error {
		for _, name := range []string{"KUBE-SRC-1", "mine"} {
			if err := netlink.IpsetCreate(name, "hash:ip", netlink.IpsetCreateOptions{}); err != nil {
				return fmt.Errorf("create %s: %w", name, err)
			}
		}
		if err := removeIPSets(); err != nil {
			return err
		}
		sets, err := netlink.IpsetListAll()
		if err == nil && (len(sets) != 1 || sets[0].SetName != "mine") {
			err = fmt.Errorf("%d sets are left", len(sets))
		}
		return err
	})
}

func TestRemoveTables_RemovesOnlyClusterTables(t *testing.T) {
	inNetNS(t, func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		for _, name := range []string{"kube-proxy", "flannel-ipv4", "mine"} {
			conn.AddTable(&nftables.Table{Name: name, Family: nftables.TableFamilyIPv4})
		}
		if err := conn.Flush(); err != nil {
			return err
		}
		if err := removeTables(); err != nil {
			return err
		}
		tables, err := conn.ListTables()
		if err == nil && (len(tables) != 1 || tables[0].Name != "mine") {
			err = fmt.Errorf("%d tables are left", len(tables))
		}
		return err
	})
}

func TestRemoveRoutes_RemovesOnlyPodSubnetRoutes(t *testing.T) {
	root := t.TempDir()
	write(t, root+upstream.FlannelDir+"/subnet.env",
		"FLANNEL_NETWORK=10.42.0.0/16\nFLANNEL_SUBNET=10.42.3.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n")
	var left []string
	inNetNS(t, func() error {
		link := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "lan"}}
		address, err := netlink.ParseAddr("192.0.2.7/24")
		if err == nil {
			err = netlink.LinkAdd(link)
		}
		if err == nil {
			err = errors.Join(netlink.AddrAdd(link, address), netlink.LinkSetUp(link))
		}
		if err != nil {
			return err
		}
		for _, to := range []string{"10.42.1.0/24", "10.42.2.0/24", "10.50.1.0/24", "10.42.0.0/17"} {
			network, err := netlink.ParseIPNet(to)
			if err == nil {
				err = netlink.RouteAdd(&netlink.Route{
					LinkIndex: link.Attrs().Index, Dst: network, Gw: net.ParseIP("192.0.2.1"),
				})
			}
			if err != nil {
				return fmt.Errorf("route to %s: %w", to, err)
			}
		}
		for range 2 { // idempotent
			if err := removeRoutes(root); err != nil {
				return err
			}
		}
		routes, err := netlink.RouteList(link, netlink.FAMILY_V4)
		for _, route := range routes {
			left = append(left, route.Dst.String())
		}
		return err
	})
	require.ElementsMatch(t, []string{"192.0.2.0/24", "10.50.1.0/24", "10.42.0.0/17"}, left)
}
