package k3s

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/k3s/flags"
)

// serviceManagerEnv are the variables that systemd sets for the agent. K3s must not inherit them, or its READY=1 would
// be taken for the agent's.
var serviceManagerEnv = []string{
	"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES", "INVOCATION_ID",
	"JOURNAL_STREAM", "MANAGERPID", "SYSTEMD_EXEC_PID", "CREDENTIALS_DIRECTORY",
}

// processEnv returns the environment of a K3s that the agent runs directly, for a query or a cluster reset: the agent's
// variables, without agent-specific and reserved ones, followed by the user's.
func processEnv(own []string, user map[string]string) []string {
	var env []string
	for _, variable := range own {
		name, _, _ := strings.Cut(variable, "=")
		if flags.ReservedEnv[name] != "" || slices.Contains(serviceManagerEnv, name) || strings.HasPrefix(name, "MUSTER_") {
			continue
		}
		env = append(env, variable)
	}
	for _, name := range sortedKeys(user) {
		env = append(env, name+"="+user[name])
	}
	return env
}

func sortedKeys(m map[string]string) []string { return slices.Sorted(maps.Keys(m)) }
