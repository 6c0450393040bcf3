package p2p

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
)

func TestPendingList_FloodCannotHideARealMachine(t *testing.T) {
	host := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, byte(i >> 8), byte(i)}) }
	for name, c := range map[string]struct {
		genuine PendingMachine
		flood   func(i int) PendingMachine
	}{
		"one address": {
			PendingMachine{Source: host(1)}, func(int) PendingMachine { return PendingMachine{Source: host(2)} },
		},
		"one IPv6 network": {
			PendingMachine{Source: host(1)},
			func(i int) PendingMachine {
				return PendingMachine{Source: netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", i))}
			},
		},
		"relays": {PendingMachine{Source: host(1)}, func(int) PendingMachine { return PendingMachine{} }},
		"many addresses off the link": {
			PendingMachine{Source: host(0), OnLink: true}, func(i int) PendingMachine { return PendingMachine{Source: host(i)} },
		},
		"one address on the link": {
			PendingMachine{Source: host(1)}, func(int) PendingMachine { return PendingMachine{Source: host(2), OnLink: true} },
		},
	} {
		t.Run(name, func(t *testing.T) {
			var list PendingList
			c.genuine.ID = "genuine"
			for i := range 4 * maxPending {
				if i == 2*maxPending {
					list.Record(c.genuine)
				}
				m := c.flood(i)
				m.ID = peer.ID(fmt.Sprint(i))
				list.Record(m)
			}
			all := list.List()
			require.Len(t, all, maxPending)
			require.True(t, slices.ContainsFunc(all, func(m PendingMachine) bool { return m.ID == "genuine" }))
		})
	}
}

func TestPendingList_ForgetsSilentMachines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var list PendingList
		start := time.Now()
		list.Record(PendingMachine{ID: "silent"})
		for range 3 {
			list.Record(PendingMachine{ID: "waiting"})
			time.Sleep(pendingTTL / 2)
		}
		require.Len(t, list.List(), 1)
		require.Equal(t, start, list.List()[0].FirstSeen)
	})
}

func TestSendOnLink_ReachesListenersOnTheInterface(t *testing.T) {
	network := testToken(t).Network("a")
	master, joiner := newTestHost(t, network), newTestHost(t, network) // on the loopback interface
	want, received := master.ID().String(), make(chan struct{}, 1)
	stop, err := joiner.ListenOnLink(t.Context(), func(packet []byte) {
		if string(packet) == want { // other tests use the same port
			select {
			case received <- struct{}{}:
			default:
			}
		}
	})
	require.NoError(t, err)
	defer stop()
	require.NoError(t, master.SendOnLink([]byte(want)))
	select {
	case <-received:
	case <-testContext(t).Done():
		t.Fatal("the packet did not arrive")
	}

	master.lanAddrs = func() []netip.Addr { return nil }
	require.Error(t, master.SendOnLink([]byte(want)), "no other interface is used")
}
