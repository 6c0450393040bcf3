package lab

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// writeNAT installs the rules for the given NAT type in the network namespace of pid, in one transaction.
func writeNAT(pid int, kind NAT) error {
	ns, err := netns.GetFromPid(pid)
	if err != nil {
		return err
	}
	defer ns.Close()
	conn, err := nftables.New(nftables.WithNetNSFd(int(ns)))
	if err != nil {
		return err
	}
	table := &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "nat"}
	conn.AddTable(table) // so that deleting it never fails
	conn.DelTable(table)
	conn.AddTable(table)
	addNATRules(conn, table, kind)
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("nftables: %w (the kernel must support nftables with NAT and masquerading)", err)
	}
	return nil
}

func addNATRules(conn *nftables.Conn, table *nftables.Table, kind NAT) {
	accept := nftables.ChainPolicyAccept
	chain := func(
		name string, of nftables.ChainType, hook *nftables.ChainHook, priority *nftables.ChainPriority,
	) *nftables.Chain {
		return conn.AddChain(&nftables.Chain{
			Name: name, Table: table, Type: of, Hooknum: hook, Priority: priority, Policy: &accept,
		})
	}
	rule := func(chain *nftables.Chain, exprs ...[]expr.Any) {
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(exprs...)})
	}
	isWAN := &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: ifname(routerWAN)}
	fromWAN := []expr.Any{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, isWAN}
	toWAN := []expr.Any{&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, isWAN}
	unsolicited := []expr.Any{
		&expr.Ct{Key: expr.CtKeySTATE, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitNEW),
			Xor: make([]byte, 4),
		},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)},
	}
	drop := []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}

	// Drop unsolicited packets before conntrack confirms them. Otherwise the entry would occupy the port pair that the
	// node needs for its reply, masquerade would choose another port, and hole punching between two such routers would
	// never succeed.
	input := chain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, nftables.ChainPriorityFilter)
	rule(input, fromWAN, unsolicited, drop)
	if kind == NATFull {
		rule(chain("in", nftables.ChainTypeNAT, nftables.ChainHookPrerouting,
			nftables.ChainPriorityNATDest), fromWAN, []expr.Any{
			&expr.Immediate{Register: 1, Data: natNodeAddr.AsSlice()},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
		})
	} else {
		forward := chain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
		rule(forward, fromWAN, unsolicited, drop)
	}
	out := chain("out", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)
	rule(out, toWAN, []expr.Any{&expr.Masq{Random: kind == NATSymmetric, FullyRandom: kind == NATSymmetric}})
}

// flushMappings flushes a router's conntrack table.
func flushMappings(router processID) error {
	return InNetNS(netNSPath(router), func() error {
		h, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
		if err != nil {
			return fmt.Errorf("flush NAT mappings: %w", err)
		}
		defer h.Close()
		if err := h.ConntrackTableFlush(netlink.ConntrackTable); err != nil {
			return fmt.Errorf("flush NAT mappings: %w", err)
		}
		return nil
	})
}
