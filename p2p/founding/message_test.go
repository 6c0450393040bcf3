package founding

import (
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Without a limit, 256 KiB would decode to 11 MB and allocate 55 MB.
func TestDecodeMessage_RejectsAmplifyingLists(t *testing.T) {
	for name, head := range map[string]string{
		"promises": `{"kind":"founded","site":"0011223344556677","certificate":{"promises":[`,
		"votes":    `{"kind":"aborted","site":"0011223344556677","abort":{"votes":[`,
		"names":    `{"kind":"roll-reply","site":"0011223344556677","alive_peers":[`,
	} {
		t.Run(name, func(t *testing.T) {
			const tail = `{}]}}`
			text := head + strings.Repeat("{},", (maxMessageSize-len(head)-len(tail))/3) + tail
			raw := []byte(text)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := decodeMessage(raw)
			runtime.ReadMemStats(&after)
			require.ErrorIs(t, err, errBadMessage)
			t.Logf("%d bytes cost %d", len(raw), after.TotalAlloc-before.TotalAlloc)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(8*maxMessageSize))
		})
	}
}

// The limits must admit the largest valid certificate.
func TestDecodeMessage_AcceptsLargestCertificate(t *testing.T) {
	c := testCertificate()
	c.Promises, c.Votes = slices.Repeat(c.Promises[:1], maxFounders), slices.Repeat(c.Votes[:1], maxFounders)
	c.Genesis.Founders = slices.Repeat(c.Genesis.Founders[:1], maxFounders)
	c.Genesis.Masters = c.Genesis.Founders
	raw, err := encodeMessage(message{Kind: kindFounded, Site: c.Genesis.Site, Certificate: &c})
	require.NoError(t, err)
	_, err = decodeMessage(raw)
	require.NoError(t, err)
}

func FuzzGenesisMessage(f *testing.F) {
	c := testCertificate()
	for _, m := range []message{
		{Kind: kindPromiseRequest, Site: c.Genesis.Site, Genesis: &c.Genesis},
		{Kind: kindFounded, Site: c.Genesis.Site, Certificate: &c},
		{Kind: kindVoted, Site: c.Genesis.Site, Vote: &c.Votes[0]},
		{
			Kind: kindPrepared, Site: c.Genesis.Site, Ballot: Ballot{1, simIDs[0]},
			Accepted: &acceptance{Commit: true, Promises: c.Promises},
		},
	} {
		raw, err := encodeMessage(m)
		require.NoError(f, err)
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		msg, err := decodeMessage(raw)
		if err != nil {
			return
		}
		m := newMachine(machineConfig{
			Self: simIDs[1], Incarnation: "00000000000000bb", Sign: simSign(simIDs[1]), Verify: simVerify,
			Ticks: simTicks,
		}, diskState{})
		m.Step(simIDs[0], msg)
		require.NoError(t, m.Output().Err)
	})
}
