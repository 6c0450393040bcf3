package connlimit

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// guest comes, says nothing, and leaves when he is told to.
type guest struct {
	Caller
	in, lost bool
}

func come(d *Door, from string) *guest {
	g := &guest{}
	g.Caller = Caller{From: netip.MustParseAddr(from), End: func() { g.lost = true; g.Leave() }}
	g.in = d.Enter(&g.Caller)
	return g
}

func TestAnAddressHasNoMorePlacesThanAreFree(t *testing.T) {
	d := New(16, nil)
	for range 100 {
		come(d, "192.0.2.1")
	}
	require.Equal(t, 8, d.Taken())
	for range 100 {
		come(d, "192.0.2.2")
	}
	require.Equal(t, 12, d.Taken())
	for i := range 3 {
		honest := come(d, "192.0.2."+string(rune('3'+i)))
		require.True(t, honest.in)
		for range 100 {
			come(d, "192.0.2.1")
		}
		require.False(t, honest.lost)
	}
}

func TestAMachineWithANetworkOfAddressesIsOne(t *testing.T) {
	d := New(16, nil)
	for _, from := range []string{"2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8::ffff:4", "2001:db8::5"} {
		for range 4 {
			come(d, from)
		}
	}
	require.Equal(t, 8, d.Taken())
	require.True(t, come(d, "::ffff:192.0.2.1").in)
	require.True(t, come(d, "::ffff:192.0.2.2").in, "each is one of IPv4")
}

func TestWhoWasAnsweredNothingForLongestGoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := New(4, nil)
		d.Bound(4, time.Second)
		var callers []*guest
		for _, from := range []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"} {
			callers = append(callers, come(d, from))
			time.Sleep(time.Millisecond)
		}
		require.False(t, come(d, "192.0.2.5").in, "nobody has had his time yet")
		time.Sleep(time.Second)
		callers[0].Answered()
		require.True(t, come(d, "192.0.2.5").in)
		require.False(t, callers[0].lost)
		require.True(t, callers[1].lost)
		require.True(t, come(d, "192.0.2.3").in)
		require.True(t, callers[2].lost, "his own place, though another one waits as long")
		require.False(t, callers[3].lost)
		callers[3].Leave()
		require.Equal(t, 3, d.Taken())
	})
}

func TestWhoCannotBeEndedKeepsHisPlaceAndWhoDoesNotEndCounts(t *testing.T) {
	d := New(4, nil)
	from := netip.MustParseAddr("192.0.2.1")
	for range 2 {
		require.True(t, d.Enter(&Caller{From: from}))
	}
	require.False(t, d.Enter(&Caller{From: from}))

	d = New(4, nil)
	entered := 0
	for range 100 {
		if d.Enter(&Caller{From: from, End: func() {}}) { // and he stays
			entered++
		}
	}
	require.Equal(t, 2+4, entered)
}

func TestWhoMayNotComeTakesNoPlace(t *testing.T) {
	d := New(4, netip.MustParsePrefix("192.0.2.0/24").Contains)
	require.False(t, come(d, "198.51.100.1").in)
	require.True(t, come(d, "::ffff:192.0.2.1").in)
}
