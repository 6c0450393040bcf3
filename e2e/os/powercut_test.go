package os_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/internal/vm"
)

// The power is cut at random points during an upgrade and the following reboot. The machine must always boot an intact
// slot unattended, and the upgrade must be repeatable. MUSTER_POWERCUTS sets the number of cuts and MUSTER_SEED their
// timing. Long runs are split between two machines.
func TestPowerCut_IntactSlotAlwaysBoots(t *testing.T) {
	t.Parallel()
	cuts, seed := envInt(t, "MUSTER_POWERCUTS", 5), envInt(t, "MUSTER_SEED", 1)
	images := [2]pushedImage{bareSystem.push(t, "v2"), bareSystem.push(t, "v3")}
	if cuts < 20 {
		// Do not use a subtest here. A parallel subtest would queue behind all other tests, and run alone for ten
		// minutes at the end.
		acquireCapacity(t, 1)
		runPowerCuts(t, images, cuts, rand.New(rand.NewPCG(uint64(seed), 0)))
		return
	}
	for i, cuts := range []int{cuts - cuts/2, cuts / 2} {
		t.Run(fmt.Sprintf("machine %d", i+1), func(t *testing.T) {
			parallel(t)
			runPowerCuts(t, images, cuts, rand.New(rand.NewPCG(uint64(seed), uint64(i))))
		})
	}
}

func runPowerCuts(t *testing.T, images [2]pushedImage, cuts int, random *rand.Rand) {
	m := startFormed(t, vm.Options{MaxResets: 1000})
	// Spread the cuts over the duration of a full upgrade. A resumed upgrade is faster, so some cuts hit the following
	// boot.
	start := time.Now()
	m.upgrade(images[0]) // the machine runs v1 until the first cut
	window := time.Since(start)
	t.Logf("an upgrade takes %s", window.Round(time.Second))
	images[0], images[1] = images[1], images[0]
	for i := range cuts {
		m.waitDHCP()
		m.sh("nohup " + upgradeCommand(images[0]) +
			" >/run/upgrade.log 2>&1 && (sleep 0.2; systemctl reboot) >/dev/null 2>&1 &")
		after := time.Duration(random.Int64N(int64(window)))
		time.Sleep(after)
		m.PowerCut()
		intact := intactSlots(t, m.disk)
		m.powerOn()
		m.waitReady()
		m.waitGood()
		s := m.state()
		t.Logf("cut %d after %s: %s boots %s, whole are %v",
			i+1, after.Round(100*time.Millisecond), s.Booted, m.version(), intact)
		require.Contains(t, intact, s.Booted)
		require.Empty(t, s.Quarantined)
		if s.Slots[s.Booted].Digest == images[0].digest() {
			images[0], images[1] = images[1], images[0]
		}
	}
	// The interrupted upgrade can be completed.
	m.upgrade(images[0])
	m.reboot()
	m.waitReady()
	m.waitGood()
	require.Equal(t, images[0].digest(), m.state().Slots["active"].Digest)
}

func envInt(t *testing.T, name string, fallback int) int {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.Atoi(text)
	require.NoError(t, err, name)
	return n
}
