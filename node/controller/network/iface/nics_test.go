package iface

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
)

func TestHasChildren_CountsVLANsButNotPods(t *testing.T) {
	nic, child := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 2}}, netlink.LinkAttrs{Index: 7, ParentIndex: 2}
	require.True(t, hasChildren(nic, []netlink.Link{nic, &netlink.Vlan{LinkAttrs: child}}))
	require.False(t, hasChildren(nic, []netlink.Link{nic, &netlink.Veth{LinkAttrs: child}}))
}
