package k3s

import (
	"cmp"
	"regexp"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// crashLoop tells a K3s that ends again and again from one that is starting. Such a K3s looks well for some seconds each
// time: its API server answers before its kubelet finds out what it cannot take.
type crashLoop struct {
	initialized  bool // restarts is
	restarts     int  // systemd's count at the last look
	count        int  // since K3s was last well for healthyPeriod
	exitReason   string
	lastExit     time.Time // when K3s last was seen to have ended
	healthySince time.Time // since when K3s looks well; the zero time while it does not
}

const (
	// crashLoopThreshold is how often K3s ends before it counts as ill while it looks well: a server that joins may end once when
	// etcd is busy.
	crashLoopThreshold = 2
	// healthyPeriod is longer than K3s takes from its API server's first answer to its end.
	healthyPeriod = 20 * time.Second
	// crashLoopResetPeriod is for how long K3s has to run until its former ends say nothing of it. Its node may not be Ready for
	// another reason, for example until somebody installs the CNI.
	crashLoopResetPeriod = 5 * time.Minute
)

// observe takes in what was just seen of K3s, and corrects it while K3s ends again and again. redactedExitReason is asked after each
// end.
func (c crashLoop) observe(state State, role Role, restarts int, now time.Time, exitReason func() string) (State, crashLoop) {
	exits := 0
	if c.initialized {
		exits = max(0, restarts-c.restarts) // it starts from 0 when somebody stops the unit
	}
	c.initialized, c.restarts = true, restarts
	c.count += exits
	switch {
	case exits > 0:
		c.exitReason, c.lastExit, c.healthySince = exitReason(), now, time.Time{}
	case state.Running && now.Sub(c.lastExit) >= crashLoopResetPeriod:
		c.count = 0
	case !state.Unready.IsZero():
		c.healthySince = time.Time{}
	case c.healthySince.IsZero():
		c.healthySince = now
	case now.Sub(c.healthySince) >= healthyPeriod:
		c.count = 0
	}
	if c.count >= crashLoopThreshold {
		state.CrashLooping, state.Serving, state.NodeReady = true, false, false
	}
	if c.count > 0 && (state.CrashLooping || !state.Unready.IsZero()) {
		state.Unready = c.condition(role)
	}
	return state, c
}

func (c crashLoop) condition(role Role) condition.Condition {
	unit, key := shortUnitName(role), argsKey(role)
	switch {
	case strings.Contains(c.exitReason, "x509: certificate has expired or is not yet valid"):
		return condition.K3sCertificateRejected.New("error", c.exitReason, "unit", unit)
	case c.count < crashLoopThreshold:
		return condition.K3sExited.New("error", c.lastError(), "args_key", key, "unit", unit)
	}
	return condition.K3sCrashLooping.New("count", c.count, "error", c.lastError(), "args_key", key, "unit", unit)
}

func (c crashLoop) lastError() string { return cmp.Or(c.exitReason, "unknown") }

// argsKey is the key of the configuration that has K3s's arguments in that role.
func argsKey(role Role) string {
	if role == Agent {
		return "k3s-agent.args"
	}
	return "k3s.args"
}

// secretPattern matches a password in front of a datastore's host, a K3s token, or the value in NAME=VALUE if the name
// suggests a secret.
var secretPattern = regexp.MustCompile(`\S*:\S*@|K10\w+::\S*|(?i:[\w-]*(passw|secret|token|key)[\w-]*)=\S*`)

// redactedExitReason returns the reason that K3s last gave for exiting, on one line and without secrets.
func redactedExitReason(log string) string {
	const longest = 300 // every node hears of it
	reason := strings.Join(strings.Fields(secretPattern.ReplaceAllString(upstream.ExitReason(log), "…")), " ")
	if len(reason) > longest {
		reason = strings.ToValidUTF8(reason[:longest], "") + "…"
	}
	return reason
}
