package p2p

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// drawMembers generates members in random order, as the ledger returns them.
func drawMembers(t *rapid.T) []peer.ID {
	var members []peer.ID
	for _, n := range rapid.SliceOfNDistinct(rapid.Uint32(), 1, 70, rapid.ID[uint32]).Draw(t, "members") {
		members = append(members, peer.ID(binary.BigEndian.AppendUint32(nil, n)))
	}
	return members
}

func TestTopology_IsSymmetric(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		members := drawMembers(t)
		masters := members[:rapid.IntRange(0, min(5, len(members))).Draw(t, "masters")]
		all := map[peer.ID]*Topology{}
		for _, p := range members {
			all[p] = NewTopology(p, members, masters)
		}
		for a, ofA := range all {
			for b, ofB := range all {
				require.Equal(t, ofA.IsIndirect(b), ofB.IsIndirect(a))
				require.Equal(t, ofA.SharesRing(b), ofB.SharesRing(a))
				if ofA.IsIndirect(b) {
					require.True(t, ofA.SharesRing(b))
					require.NotContains(t, ofA.Neighbours(), b)
					require.False(t, slices.ContainsFunc(ofA.Hubs(), func(hub peer.ID) bool { return all[hub].IsIndirect(b) }),
						"a hub knows everybody")
					require.GreaterOrEqual(t, len(ofA.Hubs()), MinHubs)
				}
			}
		}
	})
}

func TestTopology_KeepsWorkerNeighbourCountConstant(t *testing.T) {
	for _, size := range []int{10, 60, 1000} {
		var members []peer.ID
		for n := range size {
			members = append(members, peer.ID(binary.BigEndian.AppendUint32(nil, uint32(n))))
		}
		for _, masters := range []int{1, 3} {
			worker := NewTopology(members[size-1], members, members[:masters])
			require.Len(t, worker.Neighbours(), MinHubs+2*ringRadius, "%d members, %d masters", size, masters)
		}
	}
}

func TestTopology_IsFullMeshForSmallSiteOrNonMember(t *testing.T) {
	members := []peer.ID{"a", "b", "c", "d", "e", "f", "g", "h"}
	require.False(t, NewTopology("a", members, nil).IsIndirect("e"))
	members = append(members, "i", "j", "k", "l")
	require.True(t, NewTopology("e", members, nil).IsIndirect("i"))
	require.False(t, NewTopology("e", members, nil).IsIndirect("stranger"))
	require.False(t, NewTopology("removed", members, nil).IsIndirect("i"))
	require.False(t, (*Topology)(nil).IsIndirect("i"))
	require.Empty(t, (*Topology)(nil).Neighbours())
}
