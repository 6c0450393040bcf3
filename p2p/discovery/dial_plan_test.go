package discovery

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p"
)

// numbered returns the IDs prefix00, prefix01 and so on. The dialer's own ID is "m".
func numbered(prefix string, count int) (ids []peer.ID) {
	for i := range count {
		ids = append(ids, peer.ID(fmt.Sprintf("%s%02d", prefix, i)))
	}
	return ids
}

// announce makes running peers announce themselves.
func announce(f *fakeDialHost, d *dialer, rank Rank, ids ...peer.ID) {
	for _, id := range ids {
		f.set(id, true, false)
	}
	d.mu.Lock()
	d.crowdReported = d.crowdReported || len(ids) >= MaxUncrowded
	d.mu.Unlock()
	for _, id := range ids {
		d.onDiscovered(peerHint{AddrInfo: peer.AddrInfo{ID: id, Addrs: testAddrs}, rank: rank})
	}
	synctest.Wait()
}

// connected returns the connected peers, sorted.
func (f *fakeDialHost) connected() []peer.ID {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(f.conns)), func(id peer.ID) bool { return !f.conns[id] })
}

func TestDialer_DialsAFewNodesWithoutDelay(t *testing.T) {
	runDialer(t, nil, func(f *fakeDialHost, d *dialer) {
		others := numbered("z", MaxUncrowded-1)
		announce(f, d, RankAuto, others...)
		announce(f, d, RankRelay, "zz")
		require.Equal(t, append(others, "zz"), f.connected())
		require.Equal(t, Crowd{Size: MaxUncrowded}, d.currentPlan().crowd)
	})
}

func TestDialer_DialsOnlySeedsInCrowd(t *testing.T) {
	runDialer(t, nil, func(f *fakeDialHost, d *dialer) {
		announce(f, d, RankWorker, numbered("a", 20)...)
		announce(f, d, RankAuto, numbered("b", 20)...)
		require.True(t, d.currentPlan().crowd.Listening)
		time.Sleep(listenQuiet / 2)
		announce(f, d, RankMaster, "z")
		time.Sleep(time.Hour / 10)
		require.Equal(t, []peer.ID{"z", "b00", "b01"}, d.currentPlan().crowd.Seeds)
		require.Equal(t, []peer.ID{"b00", "b01", "z"}, f.connected())
	})
}

func TestDialer_DialsAnnouncedHubWhileListening(t *testing.T) {
	runDialer(t, nil, func(f *fakeDialHost, d *dialer) {
		announce(f, d, RankMember, numbered("a", 20)...)
		announce(f, d, RankHub, "z")
		require.Equal(t, []peer.ID{"z"}, f.connected())
	})
}

// A token holder can announce IDs that rank first.
func TestDialer_SkipsUnreachableSeeds(t *testing.T) {
	runDialer(t, nil, func(f *fakeDialHost, d *dialer) {
		invented := numbered("a", 16)
		f.mu.Lock()
		f.blackholed = map[peer.ID]bool{}
		for _, id := range invented {
			f.blackholed[id] = true
		}
		f.mu.Unlock()
		announce(f, d, RankHub, invented...)
		announce(f, d, RankAuto, numbered("b", 20)...)
		time.Sleep(8 * dialTimeout)
		require.Equal(t, numbered("b", SeedCount), d.currentPlan().crowd.Seeds)
		require.Subset(t, f.connected(), numbered("b", SeedCount))
		require.LessOrEqual(t, len(f.connected()), maxConcurrentPicks)
	})
}

var testHubs = numbered("hub", p2p.MinHubs)

// runLargeSite runs the dialer of a member of a site with the workers a00 to a19, m, and z00 to z19. They are all up.
func runLargeSite(t *testing.T, masters []peer.ID, test func(f *fakeDialHost, d *dialer)) {
	workers := slices.Concat(numbered("a", 20), numbered("z", 20))
	synctest.Test(t, func(t *testing.T) {
		f := &fakeDialHost{up: map[peer.ID]bool{}, conns: map[peer.ID]bool{}}
		for _, id := range workers {
			f.set(id, true, false)
		}
		var wanted []peer.AddrInfo
		for _, id := range slices.Concat(workers, testHubs) {
			wanted = append(wanted, peer.AddrInfo{ID: id, Addrs: testAddrs})
		}
		topology := p2p.NewTopology("m", slices.Concat(workers, testHubs, []peer.ID{"m"}), masters)
		d := newDialer(f, discardLog)
		d.wanted = func() (members, others []peer.AddrInfo) { return wanted, nil }
		d.topology, d.rank = func() *p2p.Topology { return topology }, func() Rank { return RankMember }
		go d.run(t.Context())
		test(f, d)
	})
}

// startHubs makes the hubs reachable.
func startHubs(f *fakeDialHost, d *dialer) {
	announce(f, d, RankHub, testHubs...)
	d.resetBackoff()
	synctest.Wait()
}

func TestDialer_GivesEachConnectionOfLargeSiteOneDialer(t *testing.T) {
	runLargeSite(t, testHubs, func(f *fakeDialHost, d *dialer) {
		startHubs(f, d)
		announce(f, d, RankAuto, "joiner")
		require.Equal(t, testHubs, f.connected())
		time.Sleep(backupDialDelay - time.Second)
		require.Equal(t, slices.Concat(testHubs, numbered("z", 2)), f.connected())
		time.Sleep(time.Minute)
		require.Equal(t, slices.Concat([]peer.ID{"a18", "a19"}, testHubs, numbered("z", 2)), f.connected())
	})
}

func TestDialer_HubDialsWorkersAndNonMembersOnlyAsBackup(t *testing.T) {
	runLargeSite(t, append(slices.Clone(testHubs), "m"), func(f *fakeDialHost, d *dialer) {
		announce(f, d, RankHub, "other site")
		time.Sleep(backupDialDelay - time.Second)
		require.Empty(t, f.connected())
		time.Sleep(2 * time.Second)
		require.Len(t, f.connected(), 41)
	})
}

func TestDialer_DialsSubstitutesWithoutHubs(t *testing.T) {
	runLargeSite(t, testHubs, func(f *fakeDialHost, _ *dialer) {
		f.set("a01", false, false)
		time.Sleep(hubLossTimeout - time.Millisecond)
		require.Empty(t, f.dialled("a00"), "the hubs may still be booting")
		time.Sleep(time.Hour)
		require.Subset(t, f.connected(), []peer.ID{"a00", "a02", "a03"})
		require.LessOrEqual(t, len(f.connected()), 4+p2p.MinHubs+1, "the neighbours, and one for each unreachable peer")
	})
}

func TestDialer_DialsSubstitutesForSilentHubs(t *testing.T) {
	runLargeSite(t, testHubs, func(f *fakeDialHost, d *dialer) {
		startHubs(f, d)
		d.requestSubstitutes()
		synctest.Wait()
		require.Equal(t, slices.Concat(numbered("a", p2p.MinHubs), testHubs), f.connected())
	})
}

func TestDialer_LimitsRequestsExceptUrgentOnes(t *testing.T) {
	runLargeSite(t, testHubs, func(f *fakeDialHost, d *dialer) {
		startHubs(f, d)
		time.Sleep(time.Minute)
		before, far := len(f.connected()), numbered("a", 16)
		for _, id := range far {
			d.requestConn(id, false)
		}
		synctest.Wait()
		require.Len(t, f.connected(), before+spareDialBurst)
		time.Sleep(spareDialInterval + time.Millisecond)
		require.Len(t, f.connected(), before+spareDialBurst+1)
		for _, id := range far {
			d.requestConn(id, true)
		}
		synctest.Wait()
		require.Len(t, f.connected(), before+len(far))
	})
}

func TestPeerExchange_CarriesRanks(t *testing.T) {
	n := testToken(t).Network("a")
	relay, master, joiner := newTestHost(t, n), newTestHost(t, n), newTestHost(t, n)
	server, bootstrap := relay.discover(t, Config{Network: n, Rank: RankRelay}), []string{relay.hostPort(t)}
	master.discover(t, Config{Network: n, Rank: RankMaster, Bootstrap: bootstrap})
	require.Eventually(t, func() bool { return server.dialer.rankOf(master.ID()) == RankMaster },
		testTimeout, time.Millisecond)
	d := joiner.discover(t, Config{Network: n, Bootstrap: bootstrap})
	require.Eventually(t, func() bool {
		return d.dialer.rankOf(relay.ID()) == RankRelay && d.dialer.rankOf(master.ID()) == RankMaster
	}, testTimeout, time.Millisecond)
}
