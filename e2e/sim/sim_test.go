package sim

import (
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/roles"
)

// seeds returns the seeds for a test. MUSTER_SIM_SEED=N selects only seed N, and MUSTER_SIM_SEEDS=K selects K seeds.
func seeds(t *testing.T, usual int) (all []uint64) {
	t.Helper()
	if text := os.Getenv("MUSTER_SIM_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "MUSTER_SIM_SEED")
		return []uint64{seed}
	}
	if text := os.Getenv("MUSTER_SIM_SEEDS"); text != "" {
		count, err := strconv.Atoi(text)
		require.NoError(t, err, "MUSTER_SIM_SEEDS")
		usual = count
	}
	for seed := range usual {
		all = append(all, uint64(seed)+1)
	}
	return all
}

// check runs one history, and reports its violations with the seed that reproduces them.
func check(t *testing.T, cfg Config) Result {
	t.Helper()
	if os.Getenv("MUSTER_SIM_SEED") != "" {
		cfg.Trace = func(line string) { t.Log(line) }
	}
	r := Run(cfg)
	for _, v := range r.Violations {
		t.Errorf("MUSTER_SIM_SEED=%d: %s", cfg.Seed, v)
	}
	return r
}

func haPolicy(masters, minimum int, kubernetes bool) roles.Policy {
	p := roles.DefaultPolicy()
	p.DynamicRoles = !kubernetes // the model cannot remove a lost master from etcd
	p.HA, p.AdditionalMasters, p.MinimumNodes, p.Kubernetes = masters > 1, masters-1, minimum, kubernetes
	return p
}

func TestSim_InvariantsHoldUnderFaults(t *testing.T) {
	for _, seed := range seeds(t, 16) {
		cfg := Config{
			Seed: seed, Nodes: 3 + int(seed%6), Policy: haPolicy(3, 3, seed%2 == 0), Skew: true, SlowDisks: 0.2,
			PowerOnSpread: 20 * time.Second, FaultDuration: 4 * time.Minute, SettleTimeout: 6 * time.Minute,
		}
		if seed%5 == 0 {
			cfg.Nodes, cfg.Policy = 7, haPolicy(5, 5, true)
		}
		if cfg.Nodes == 6 || cfg.Nodes == 8 {
			cfg.Static = map[int]roles.Role{0: roles.Worker, 5: roles.Master}
		}
		r := check(t, cfg)
		require.NotZero(t, r.Sites, "MUSTER_SIM_SEED=%d: no site in six minutes of peace", seed)
	}
}

// Masters are replaced while nodes crash, links fail and a user requests more replacements. The voters must follow.
func TestSim_ReplacesLostMastersUnderFaults(t *testing.T) {
	replaced := 0
	all := seeds(t, 12)
	for _, seed := range all {
		cfg := Config{
			Seed: seed, Nodes: 4 + int(seed%5), Policy: haPolicy(3, 3, false), Skew: true, SlowDisks: 0.2,
			PowerOnSpread: 20 * time.Second, FaultDuration: 6 * time.Minute, SettleTimeout: 6 * time.Minute,
		}
		if seed%4 == 0 {
			cfg.Nodes, cfg.Policy = 9, haPolicy(5, 5, false)
			cfg.Static = map[int]roles.Role{2: roles.Worker, 8: roles.Master}
		}
		cfg.Policy.ReplaceAfter = time.Duration(10+10*(seed%4)) * time.Second
		replaced += check(t, cfg).Replaced
	}
	require.GreaterOrEqual(t, replaced, len(all), "places were given on too seldom to show anything")
}

// If there are fewer than twice the minimum number of nodes, any two groups that could bootstrap a site overlap. At
// most one site can therefore form, however the nodes' views differ.
func TestSim_OverlappingViewsFormOneSite(t *testing.T) {
	for _, seed := range seeds(t, 8) {
		r := check(t, Config{
			Seed: seed, Nodes: 5, Policy: haPolicy(3, 3, false), SlowDisks: 0.3, PowerOnSpread: 10 * time.Second,
			FaultDuration: 90 * time.Second, SettleTimeout: 5 * time.Minute,
		})
		require.Equal(t, 1, r.Sites, "MUSTER_SIM_SEED=%d", seed)
	}
}

// Skewing every clock by up to an hour must not change any event, because nothing compares the clocks of two nodes.
func TestSim_ClockSkewHasNoEffect(t *testing.T) {
	replaced := 0
	for _, seed := range seeds(t, 8) {
		cfg := Config{
			Seed: seed, Nodes: 5, Policy: haPolicy(3, 3, seed%4 == 0), FaultDuration: 6 * time.Minute, SettleTimeout: 4 * time.Minute,
		}
		cfg.Policy.ReplaceAfter = 20 * time.Second
		unskewed := check(t, cfg)
		cfg.Skew = true
		require.Equal(t, unskewed, check(t, cfg), "MUSTER_SIM_SEED=%d", seed)
		replaced += unskewed.Replaced
	}
	require.NotZero(t, replaced, "no master was ever dead for long enough to show anything")
}

func TestSim_IsDeterministicForSeed(t *testing.T) {
	for _, seed := range seeds(t, 2) {
		var first, second []string
		cfg := Config{
			Seed: seed, Nodes: 6, Policy: haPolicy(3, 3, true), SlowDisks: 0.5, FaultDuration: 2 * time.Minute,
			SettleTimeout: 4 * time.Minute,
		}
		cfg.Trace = func(line string) { first = append(first, line) }
		one := Run(cfg)
		cfg.Trace = func(line string) { second = append(second, line) }
		require.Equal(t, one, Run(cfg), "MUSTER_SIM_SEED=%d", seed)
		require.Equal(t, first, second, "MUSTER_SIM_SEED=%d", seed)
		require.NotEmpty(t, first)
	}
}

func TestSim_AssignsRolesToSixtyNodes(t *testing.T) {
	for _, seed := range seeds(t, 1) {
		r := check(t, Config{Seed: seed, Nodes: 60, Loss: 0.05, Skew: true})
		require.Equal(t, 1, r.Sites, "MUSTER_SIM_SEED=%d", seed)
		require.NotZero(t, r.Assigned, "MUSTER_SIM_SEED=%d", seed)
	}
}

// Many more nodes than the minimum power on at once and discover each other late. They must still form one site.
func TestSim_SimultaneousBootFormsOneSite(t *testing.T) {
	for name, cfg := range map[string]Config{
		"slow handshakes":   {Nodes: 40, Handshake: 20 * time.Second},
		"slow machines":     {Nodes: 40, Handshake: 3 * time.Second, Slow: 0.1},
		"busy machines":     {Nodes: 40, Handshake: 20 * time.Second, Delay: time.Second},
		"ports open late":   {Nodes: 30, Handshake: time.Second, LatePorts: 0.5},
		"partial views":     {Nodes: 30, Handshake: 5 * time.Second, IndirectPairs: 0.7},
		"one after another": {Nodes: 30, Handshake: 2 * time.Second, PowerOnSpread: time.Minute},
		"all of it": {
			Nodes: 40, Handshake: 10 * time.Second, Slow: 0.1, LatePorts: 0.2, IndirectPairs: 0.5, Loss: 0.05,
		},
	} {
		t.Run(name, func(t *testing.T) { requireOneSite(t, cfg, seeds(t, 1)) })
	}
}

func TestLongSim_LargeSimultaneousBootFormsOneSite(t *testing.T) {
	for _, nodes := range []int{250, 1000} {
		t.Run(strconv.Itoa(nodes), func(t *testing.T) {
			requireOneSite(t, Config{Nodes: nodes, Handshake: 5 * time.Second, Slow: 0.1}, seeds(t, 2))
		})
	}
}

func requireOneSite(t *testing.T, cfg Config, seeds []uint64) {
	t.Helper()
	cfg.Policy, cfg.SettleTimeout = haPolicy(3, 5, false), 6*time.Minute
	for _, cfg.Seed = range seeds {
		r := check(t, cfg)
		t.Logf("seed %d: %d sites, the first after %v, all have a place after %v",
			cfg.Seed, r.Sites, r.Founded, r.Assigned)
		require.Equal(t, 1, r.Sites, "MUSTER_SIM_SEED=%d", cfg.Seed)
		require.NotZero(t, r.Assigned, "MUSTER_SIM_SEED=%d: somebody has no place", cfg.Seed)
	}
}

// This checks the convergence target of issue 4. Time is virtual, so the speed of the test machine is irrelevant.
func TestSim_ReplicatesToThousandNodesWithin15Seconds(t *testing.T) {
	systemtest.Slow(t)
	for _, seed := range seeds(t, 2) {
		r := check(t, Config{Seed: seed, Nodes: 1000, Preformed: true, Decision: true, Loss: 0.1 * float64(seed%2)})
		require.NotZero(t, r.Replicated, "MUSTER_SIM_SEED=%d: not held by all", seed)
		require.LessOrEqual(t, r.Replicated, 15*time.Second, "MUSTER_SIM_SEED=%d", seed)
		t.Logf("seed %d: held by all after %v", seed, r.Replicated)
	}
}

// TestLongSim_InvariantsHoldForThousandNodesUnderFaults checks the invariants at full scale, with power cuts, link
// failures and slow disks.
func TestLongSim_InvariantsHoldForThousandNodesUnderFaults(t *testing.T) {
	for _, seed := range seeds(t, 2) {
		r := check(t, Config{
			Seed: seed, Nodes: 1000, Policy: haPolicy(5, 5, false), Preformed: true, Skew: true, SlowDisks: 0.1, Loss: 0.02,
			FaultDuration: time.Minute, SettleTimeout: 4 * time.Minute,
		})
		require.NotZero(t, r.Sites, "MUSTER_SIM_SEED=%d", seed)
	}
}

func TestSim_RolesFollowTableUnderFaults(t *testing.T) {
	table := roles.NodeTable{}
	for i := 3; i < 6; i++ {
		table["big"+strconv.Itoa(i)] = roles.Row{ID: roles.NodeID(newNodeID(i)), Role: roles.Master}
	}
	moves := 0
	for _, seed := range seeds(t, 8) {
		cfg := Config{
			Seed: seed, Nodes: 6, Policy: haPolicy(3, 4, false), Table: table, Skew: true, SlowDisks: 0.2,
			PowerOnSpread: time.Minute, FaultDuration: 6 * time.Minute, SettleTimeout: 6 * time.Minute,
		}
		cfg.Policy.ReplaceAfter = 30 * time.Second
		moves += check(t, cfg).Moves
	}
	require.NotZero(t, moves)
}
