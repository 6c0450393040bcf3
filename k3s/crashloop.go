package k3s

import (
	"cmp"
	"regexp"
	"strings"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
)

// crashLoop distinguishes a crash-looping K3s from one that is starting. A crash-looping K3s appears healthy for a few
// seconds each time, because its API server responds before its kubelet rejects a setting.
type crashLoop struct {
	initialized  bool // restarts is valid
	restarts     int  // systemd's counter at the last poll
	count        int  // exits since K3s was last healthy for healthyPeriod
	exitReason   string
	lastExit     time.Time // when the last exit was observed
	healthySince time.Time // zero while K3s is unhealthy
}

const (
	// crashLoopThreshold is the number of exits after which K3s is considered unhealthy even while it responds. A
	// joining server may exit once when etcd is busy.
	crashLoopThreshold = 2
	// healthyPeriod is longer than a failing K3s runs after its API server first responds.
	healthyPeriod = 20 * time.Second
	// crashLoopResetPeriod is how long K3s must run before earlier exits are forgotten. The node may be NotReady for
	// another reason.
	crashLoopResetPeriod = 5 * time.Minute
)

// observe records a poll of K3s, and overrides the state while K3s is crash-looping. It calls exitReason after each
// exit.
func (c crashLoop) observe(state State, role Role, restarts int, now time.Time, exitReason func() string) (State, crashLoop) {
	exits := 0
	if c.initialized {
		exits = max(0, restarts-c.restarts) // the counter resets when the unit is stopped
	}
	c.initialized, c.restarts = true, restarts
	c.count += exits
	isFailing := !state.Unready.IsZero() && !state.LacksOnlyCNI()
	switch {
	case exits > 0:
		c.exitReason, c.lastExit, c.healthySince = exitReason(), now, time.Time{}
	case state.Running && now.Sub(c.lastExit) >= crashLoopResetPeriod:
		c.count = 0
	case isFailing:
		c.healthySince = time.Time{}
	case c.healthySince.IsZero():
		c.healthySince = now
	case now.Sub(c.healthySince) >= healthyPeriod:
		c.count = 0
	}
	if c.count >= crashLoopThreshold {
		state.CrashLooping, state.Serving, state.NodeReady = true, false, false
	}
	if c.count > 0 && (state.CrashLooping || isFailing) {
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
		return condition.K3sExited.New("error", c.lastError(), "unit", unit)
	}
	return condition.K3sCrashLooping.New("count", c.count, "error", c.lastError(), "args_key", key, "unit", unit)
}

func (c crashLoop) lastError() string {
	return cmp.Or(c.exitReason, "none was logged, so K3s may have been killed, for example for lack of memory")
}

// argsKey returns the configuration key that holds K3s's arguments for the role.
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
	const longest = 300 // bytes; the reason is gossiped to every node
	reason := strings.Join(strings.Fields(secretPattern.ReplaceAllString(upstream.ExitReason(log), "…")), " ")
	if len(reason) > longest {
		reason = strings.ToValidUTF8(reason[:longest], "") + "…"
	}
	return reason
}
