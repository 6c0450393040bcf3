package unlock

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// served is a machine as Serve has it answer: it greets the others before it gives a share away.
type served struct{ *Lock }

func (s served) answer(packet []byte) ([]byte, string) { return s.help(context.Background(), packet) }

// servedLink plugs in machines that have just started, and that greet each other.
func servedLink(machines ...*Lock) *link {
	n := &link{}
	for _, l := range machines {
		l.set(l.current())
		l.heard.at, l.converse = time.Time{}, n.converse
		n.machines = append(n.machines, served{l})
	}
	return n
}

func TestAMemberThatWasOffHearsOnItsLinkWhoWasRevoked(t *testing.T) {
	machines, keys := newSite(t, withoutTPM(4)...)
	stolen, off, running, dead := machines[0], machines[1], machines[2], machines[3]
	require.NoError(t, running.Answer(identities(off, dead)))
	synctest.Test(t, func(t *testing.T) {
		n := servedLink(stolen, off, running)
		require.Nil(t, n.key(t, stolen))
		require.Equal(t, keys[1], n.key(t, off))
		require.Equal(t, keys[2], n.key(t, running))
		require.Equal(t, keys[0], servedLink(stolen, off).key(t, stolen), "two boxes open each other where nobody knows better")
	})
}

func TestAMachineThatLiesKeepsOthersLockedOnlyWhileItIsThere(t *testing.T) {
	machines, keys := newSite(t, withoutTPM(3)...)
	locked, honest, liar := machines[0], machines[1], machines[2]
	require.NoError(t, liar.Answer(identities(honest)))
	synctest.Test(t, func(t *testing.T) {
		n := servedLink(locked, honest, liar)
		require.Nil(t, n.key(t, locked))
		n.machines = n.machines[:2]
		require.Equal(t, keys[0], n.key(t, locked))
	})
}

func TestAShareWaitsOnlyForAMemberThatIsOffAndOnlyOnce(t *testing.T) {
	machines, keys := newSite(t, withoutTPM(3)...)
	synctest.Test(t, func(t *testing.T) {
		takes := func(n *link) time.Duration {
			time.Sleep(askPause)
			began := time.Now()
			require.Equal(t, keys[0], n.key(t, machines[0]))
			return time.Since(began)
		}
		require.Zero(t, takes(servedLink(machines...)))
		n := servedLink(machines[:2]...)
		require.InDelta(t, hearTime, takes(n), float64(helloPause))
		require.Zero(t, takes(n))
	})
}

func TestAMachineRemembersWhomItDroppedLastUntilThatOneIsBack(t *testing.T) {
	l, _ := newLock(t, noTPM{})
	var others []Identity
	for range maxDropped + 1 {
		other, _ := newLock(t, noTPM{})
		others = append(others, other.Identity())
		require.NoError(t, l.Answer(identities(other)))
	}
	require.NoError(t, l.Answer(nil))
	dropped := func() (ids []id) {
		again, err := Open(l.path, noTPM{})
		require.NoError(t, err)
		packet := again.answerer.message(kindNumber, message{}, append(random(), again.answerer.dropped...)).encode(machine{})
		m, ok := decode(packet)
		require.True(t, ok)
		return m.dropped()
	}
	require.Len(t, dropped(), maxDropped)
	require.NotContains(t, dropped(), others[0].id())
	require.Contains(t, dropped(), others[1].id())
	require.NoError(t, l.Answer(others))
	require.Empty(t, dropped())
}
